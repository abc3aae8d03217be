package invite

import (
	"archive/tar"
	"archive/zip"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"tandem/internal/platform"
	"tandem/node/engine/install"
	"tandem/node/internal/datadir"
)

const (
	programBytesMax = 1 << 30
	running         = "running" // the build that is this node's own program
)

// A build is a program for a platform. The new machine takes the first that it can run.
type build struct{ name, platform, suffix string }

// builds are in the order of preference. The running program may need this very CPU, so it
// follows the portable builds, except for the one that is several times slower.
var builds = []build{
	{"linux-x86-64-v4", "linux/amd64", ".tar.gz"},
	{"linux-x86-64-v3", "linux/amd64", ".tar.gz"},
	{"linux-arm64", "linux/arm64", ".tar.gz"},
	{"darwin-arm64", "darwin/arm64", ".tar.gz"},
	{"windows-x86-64-v3", "windows/amd64", ".zip"},
	{name: running},
	{"linux-x86-64-v2", "linux/amd64", ".tar.gz"},
}

// wanted names the release file for each platform that is not on offer.
var wanted = []struct{ platform, title, file string }{
	{"linux/amd64", "Linux on x86-64", "linux-x86-64-v3.tar.gz"},
	{"linux/arm64", "Linux on arm64", "linux-arm64.tar.gz"},
	{"darwin/arm64", "macOS", "darwin-arm64.tar.gz"},
	{"windows/amd64", "Windows", "windows-x86-64-v3.zip"},
}

// content writes the same bytes each time, unless its files change.
type content func(io.Writer) error

// program is a build that is on offer.
type program struct {
	build
	write  content
	sha256 string
	size   int64
}

// Program is a build that a node offers.
type Program struct {
	Platform, SHA256 string
	Size             int64
	Write            func(io.Writer) error
}

// Programs lists what an invitation would offer, in the order of preference.
func Programs(ctx context.Context, cfg Config) (all []Program) {
	found, _ := NewHost(cfg).programs(ctx) // the notes are about invitations
	for _, p := range found {
		all = append(all, Program{p.platform, p.sha256, p.size, p.write})
	}
	return all
}

func (h *Host) releasesDir() string { return filepath.Join(h.cfg.DataDir, datadir.ReleasesDir) }

// programs lists what is on offer, and says what is not.
func (h *Host) programs(ctx context.Context) (found []program, notes []string) {
	entries, err := os.ReadDir(h.releasesDir())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		notes = append(notes, fmt.Sprintf("No release file is offered: %v.", err))
	}
	for _, b := range builds {
		p, source := program{build: b}, "This node's program"
		if b.name == running {
			p.platform, p.write = h.cfg.Platform, h.writeRunning
		} else {
			var ignored []string
			if source, ignored = h.releaseFile(entries, b); source == "" {
				for _, name := range ignored {
					notes = append(notes, fmt.Sprintf("%s is not offered: this node has version %s.", name, h.cfg.Version))
				}
				continue
			}
			if !strings.HasPrefix(source, "tandem-"+h.cfg.Version+"-"+b.name) {
				notes = append(notes, fmt.Sprintf("%s is offered, but may be older than this node's %s.", source, h.cfg.Version))
			}
			p.write = programIn(filepath.Join(h.releasesDir(), source))
		}
		if p.sha256, p.size, err = digest(ctx, p.write); err != nil {
			notes = append(notes, fmt.Sprintf("%s is not offered: %v.", source, err))
			continue
		}
		found = append(found, p)
	}
	hasFast := slices.ContainsFunc(found, func(p program) bool { return p.name == "linux-x86-64-v3" })
	if h.cfg.LacksAVX2 && h.cfg.Platform == "linux/amd64" && !hasFast {
		notes = append(notes, fmt.Sprintf("This node's program lacks AVX2, which makes it several times slower on PCs since about 2015. For those, put tandem-%s-linux-x86-64-v3.tar.gz in %s and create a new invitation.",
			h.cfg.Version, h.releasesDir()))
	}
	var titles, files []string
	for _, w := range wanted {
		if !slices.ContainsFunc(found, func(p program) bool { return p.platform == w.platform }) {
			titles, files = append(titles, w.title), append(files, "tandem-"+h.cfg.Version+"-"+w.file)
		}
	}
	if len(titles) > 0 {
		notes = append(notes, fmt.Sprintf("Not on offer: %s. To add such a machine, put its release file (%s) in %s and create a new invitation.",
			strings.Join(titles, ", "), strings.Join(files, ", "), h.releasesDir()))
	}
	return found, notes
}

var releaseNumber = regexp.MustCompile(`^[^-+]*`)

// releaseFile chooses the file of a build. It has this node's version, or for another platform,
// which is often built elsewhere, at least its release number.
func (h *Host) releaseFile(entries []fs.DirEntry, b build) (name string, ignored []string) {
	for _, e := range entries {
		rest, ours := strings.CutPrefix(e.Name(), "tandem-")
		version, matches := strings.CutSuffix(rest, "-"+b.name+b.suffix)
		switch {
		case !ours || !matches:
		case version == h.cfg.Version:
			return e.Name(), nil
		case b.platform != h.cfg.Platform && releaseNumber.FindString(version) == releaseNumber.FindString(h.cfg.Version):
			name = e.Name()
		default:
			ignored = append(ignored, e.Name())
		}
	}
	return name, ignored
}

func (h *Host) writeRunning(w io.Writer) error {
	file, err := h.cfg.Program()
	if err != nil {
		return err
	}
	return copyFile(w, file)
}

func copyFile(w io.Writer, name string) error {
	f, err := platform.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.Copy(w, f)
	return err
}

// programIn reads the program out of a release file, so that the new machine needs no unpacker.
func programIn(file string) content {
	return func(w io.Writer) error {
		f, err := platform.Open(file)
		if err != nil {
			return err
		}
		defer f.Close()
		open := openInTar
		if strings.HasSuffix(file, ".zip") {
			open = openInZip
		}
		r, err := open(f)
		if err != nil {
			return err
		}
		n, err := io.Copy(w, io.LimitReader(r, programBytesMax))
		if n == programBytesMax {
			return fmt.Errorf("its program has more than %d GiB", programBytesMax>>30)
		}
		return err
	}
}

func inTopFolder(entry, name string) bool {
	matches, _ := path.Match("*/"+name, strings.TrimPrefix(entry, "./")) // the pattern is valid
	return matches
}

func openInTar(f *os.File) (io.Reader, error) {
	unzipped, err := gzip.NewReader(f)
	if err != nil {
		return nil, err
	}
	entries := tar.NewReader(io.LimitReader(unzipped, 2*programBytesMax))
	for {
		h, err := entries.Next()
		switch {
		case err == io.EOF:
			return nil, errors.New("it has no top folder with the file tandem")
		case err != nil:
			return nil, err
		case h.Typeflag == tar.TypeReg && inTopFolder(h.Name, "tandem"):
			return entries, nil
		}
	}
}

func openInZip(f *os.File) (io.Reader, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	archive, err := zip.NewReader(f, info.Size())
	if err != nil {
		return nil, err
	}
	for _, entry := range archive.File {
		if inTopFolder(entry.Name, "tandem.exe") {
			return entry.Open()
		}
	}
	return nil, errors.New("it has no top folder with the file tandem.exe")
}

// archives names the engine archives that the owner has provided.
func (h *Host) archives() (names []string) {
	entries, _ := os.ReadDir(h.releasesDir()) // Invite reports a failure
	for _, e := range entries {
		if _, pinned := install.Identify(e.Name()); pinned != "" {
			names = append(names, e.Name())
		}
	}
	return names
}

// packEngine writes an installed engine, which is a flat directory, as a tar archive.
func packEngine(dir string) content {
	return func(w io.Writer) error {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return err
		}
		archive := tar.NewWriter(w)
		for _, e := range entries {
			if e.IsDir() || strings.HasPrefix(e.Name(), ".") { // marks of this machine
				continue
			}
			if err := packFile(archive, filepath.Join(dir, e.Name())); err != nil {
				return err
			}
		}
		return archive.Close()
	}
}

func packFile(archive *tar.Writer, file string) error {
	info, err := os.Lstat(file)
	if err != nil {
		return err
	}
	if info.Mode()&fs.ModeSymlink != 0 {
		target, err := os.Readlink(file)
		return cmp.Or(err, archive.WriteHeader(&tar.Header{Typeflag: tar.TypeSymlink, Name: info.Name(), Linkname: target}))
	}
	if err := archive.WriteHeader(&tar.Header{Name: info.Name(), Mode: int64(info.Mode().Perm()), Size: info.Size()}); err != nil {
		return err
	}
	return copyFile(archive, file)
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

func digest(ctx context.Context, write content) (sum string, size int64, err error) {
	hash := sha256.New()
	err = write(writerFunc(func(p []byte) (int, error) {
		if ctx.Err() != nil {
			return 0, context.Cause(ctx)
		}
		size += int64(len(p))
		return hash.Write(p)
	}))
	return hex.EncodeToString(hash.Sum(nil)), size, err
}
