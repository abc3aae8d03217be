package models

import (
	"path/filepath"
	"slices"
	"strings"

	"tandem/node/models/slice"
)

// A pull that is cancelled, or whose file turns out to be corrupt, leaves incomplete slices of a model
// that no node lists. They stay for the next pull, unless the owner deletes them or their space is needed.

// nameFile has the model's name while a slice is incomplete. Release 0.7.0 wrote none.
const nameFile = "name"

// unfinishedSlice is an incomplete slice that nothing is writing to.
type unfinishedSlice struct {
	Trashed
	dir, digest string
}

func (u unfinishedSlice) matches(nameOrID string) bool {
	asked, err := ParseName(nameOrID)
	have, _ := ParseName(u.Name)                  // unfinishedSlices has checked it
	if asked.isHub() && asked.tag == defaultTag { // the pull has chosen the quantization
		asked.tag = have.tag
	}
	return nameOrID == "" || nameOrID == u.ID || err == nil && asked.key() == have.key()
}

// unfinishedSlices lists them, most recently written first.
func (s *Store) unfinishedSlices() (all []unfinishedSlice) {
	for _, dir := range s.sliceDirs("") {
		digest, _, _ := strings.Cut(filepath.Base(dir), "-")
		_, complete := isFile(filepath.Join(dir, slice.IndexFile))
		if _, begun := isFile(filepath.Join(dir, journalFile)); complete || !begun || s.pulls.isClaimed(slicesClaim(digest)) {
			continue
		}
		id := digest[:12]
		name, _ := readLimited(filepath.Join(dir, nameFile), maxOriginBytes)
		if _, err := ParseName(string(name)); err != nil {
			name = []byte(id)
		}
		all = append(all, unfinishedSlice{Trashed{ID: id, Name: string(name), Size: dirBytes(dir), Held: dirDiskBytes(dir), Since: lastUsed(dir)}, dir, digest})
	}
	return all
}

// UnfinishedLayers lists the incomplete slices that no transfer is filling: all, or those with a name or ID.
func (s *Store) UnfinishedLayers(nameOrID string) (list []Trashed) {
	for _, u := range s.unfinishedSlices() {
		if u.matches(nameOrID) {
			list = append(list, u.Trashed)
		}
	}
	return list
}

// RemoveUnfinishedLayers deletes what UnfinishedLayers lists. It returns the models' names, and the disk
// space that was freed.
func (s *Store) RemoveUnfinishedLayers(nameOrID string) (names []string, freed int64) {
	for _, u := range s.unfinishedSlices() {
		if u.matches(nameOrID) && s.removeDir(u.dir, reason{text: "the owner deleted the layers of an unfinished pull"}) == nil {
			names = append(names, u.Name)
			freed += u.Held
		}
	}
	return names, freed
}

// unfinishedBytes is the disk space that freeUnfinished could free.
func (s *Store) unfinishedBytes(except string) (bytes int64) {
	for _, u := range s.unfinishedSlices() {
		if u.digest != except {
			bytes += u.Held
		}
	}
	return bytes
}

// freeUnfinished deletes the oldest of them until bytes are freed.
func (s *Store) freeUnfinished(bytes int64) (freed int64) {
	for _, u := range slices.Backward(s.unfinishedSlices()) {
		if freed < bytes && s.removeDir(u.dir, reason{text: "it is an unfinished slice, and its space is needed"}) == nil {
			freed += u.Held
		}
	}
	return freed
}
