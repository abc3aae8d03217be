package slice

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"tandem/internal/platform"
	"tandem/node/models/gguf"
)

// Version is that of a slice's directory. Slices of another version are made again.
const Version = 1

// IndexFile is the name of the Index in a complete slice.
const IndexFile = "slice.json"

const (
	layersFile    = "layers.gguf"
	vocabFile     = "vocab.gguf"
	mtpFile       = "mtp.gguf"
	adapterPrefix = "adapter-"

	indexBytesMax = 64 << 20 // an extent takes about 70 bytes
	widthMax      = 1 << 20
)

// Index describes the slice of layers [From, To).
type Index struct {
	Version int    `json:"version"`
	From    int    `json:"from"`
	To      int    `json:"to"`
	Layers  int    `json:"layers"` // of the model
	Width   int    `json:"width"`
	Tokens  int    `json:"tokens"`
	Files   []File `json:"files"`
	Graph
	Sparse bool `json:"sparse,omitempty"` // its files are the model's, with holes

	// Of a rank: its partial sums for a micro-batch, and what they depend on.
	Rank         *Rank `json:"rank,omitempty"`
	Sums         int   `json:"sums,omitempty"`
	ExpertsUsed  int   `json:"experts_used,omitempty"`
	SharedExpert bool  `json:"shared_expert,omitempty"`

	// The embedding table of a first stage or a rank: in the file at VocabPath, or else in Stage.Path.
	EmbeddingType   gguf.TensorType `json:"embedding_type"`
	EmbeddingOffset int64           `json:"embedding_offset"`
}

// File is one file of a slice: Head, then zeros except for the extents.
type File struct {
	Name    string   `json:"name"`
	Size    int64    `json:"size"`
	Head    []byte   `json:"-"`
	Extents []Extent `json:"extents"`
}

// Range locates a tensor in one of a model's files.
type Range struct {
	Part   int   `json:"part"`
	Offset int64 `json:"offset"`
	Bytes  int64 `json:"bytes"`
}

// Extent is a Range that a File holds at offset At.
type Extent struct {
	Range
	At int64 `json:"at"`
	Repeat
}

// Repeat makes an Extent Count pieces, which are Stride bytes apart in the model and Step bytes in
// the slice. It is zero for a single piece.
type Repeat struct {
	Count  int64 `json:"count,omitempty"`
	Stride int64 `json:"stride,omitempty"`
	Step   int64 `json:"step,omitempty"`
}

// Stage is a complete slice on disk, as an engine loads it.
type Stage struct {
	Path             string
	Adapters         []string
	From, To, Layers int
	MTP              string // "" if the slice has no multi-token prediction head
	Sparse           bool   // Path is the first of the model's files, which may have holes
}

// Stage names the files of the slice in dir.
func (x *Index) Stage(dir string) Stage {
	s := Stage{Path: filepath.Join(dir, layersFile), From: x.From, To: x.To, Layers: x.Layers, Sparse: x.Sparse}
	if x.Sparse {
		s.Path = filepath.Join(dir, x.Files[0].Name)
	}
	for _, f := range x.Files {
		if strings.HasPrefix(f.Name, adapterPrefix) {
			s.Adapters = append(s.Adapters, filepath.Join(dir, f.Name))
		} else if f.Name == mtpFile {
			s.MTP = filepath.Join(dir, f.Name)
		}
	}
	return s
}

// VocabPath is the file with the tokenizer of a stage before the last, given its Stage.Path.
func VocabPath(path string) string { return filepath.Join(filepath.Dir(path), vocabFile) }

// ReadIndex reads the index of the slice in dir and checks that its files are complete.
func ReadIndex(dir string) (*Index, error) {
	file, err := platform.Open(filepath.Join(dir, IndexFile))
	if err != nil {
		return nil, err
	}
	defer file.Close()
	x, err := decodeIndex(file)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", IndexFile, err)
	}
	for _, f := range x.Files {
		if info, err := os.Stat(filepath.Join(dir, f.Name)); err != nil || info.Size() != f.Size {
			return nil, fmt.Errorf("%s of the slice is missing or does not have %d bytes", f.Name, f.Size)
		}
	}
	return x, nil
}

func decodeIndex(r io.Reader) (*Index, error) {
	x := &Index{}
	switch err := json.NewDecoder(io.LimitReader(r, indexBytesMax)).Decode(x); {
	case err != nil:
		return nil, err
	case x.Version != Version:
		return nil, fmt.Errorf("version is %d, supported is %d", x.Version, Version)
	case x.From < 0 || x.From >= x.To || x.To > x.Layers || x.Width < 1 || x.Width > widthMax || len(x.Files) == 0:
		return nil, fmt.Errorf("layers [%d, %d) of %d, width %d and %d files do not describe a slice", x.From, x.To, x.Layers, x.Width, len(x.Files))
	}
	if x.Rank != nil && (x.Rank.check() != nil || x.Sums < 1 || x.ExpertsUsed < 0 || x.ExpertsUsed > gguf.MaxExperts) {
		return nil, fmt.Errorf("%d sums and %d experts per token do not describe a rank", x.Sums, x.ExpertsUsed)
	}
	for _, f := range x.Files {
		if !filepath.IsLocal(f.Name) {
			return nil, fmt.Errorf("file %q is outside the slice", f.Name)
		}
		for _, e := range f.Extents {
			if e.At < 0 || e.Bytes < 1 || e.Bytes > f.Size || e.At > f.Size-e.Bytes {
				return nil, fmt.Errorf("%d bytes at offset %d are outside %s", e.Bytes, e.At, f.Name)
			}
		}
	}
	return x, nil
}
