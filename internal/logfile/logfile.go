// Package logfile keeps a log of bounded size on disk, and reads it back without credentials.
package logfile

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"tandem/internal/platform"
)

// olderSuffix follows the name of a file that was full.
const olderSuffix = ".1"

// File is a private file that becomes NAME.1 when it is full. It drops what is written while it is
// not open.
type File struct {
	Name  string
	Limit int64 // bytes of each of the two files
	// Opened is called with each file that is begun or continued. It may be nil.
	Opened func(*os.File)

	mu   sync.Mutex
	file *os.File
	size int64
}

// Open creates the file and its directory, or continues the file.
func (l *File) Open() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := os.MkdirAll(filepath.Dir(l.Name), 0o700); err != nil {
		return err
	}
	return l.openLocked()
}

func (l *File) openLocked() error {
	f, err := platform.OpenFile(l.Name, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	l.file.Close() // nil at first
	l.file = f
	l.size = 0
	if info, err := os.Stat(l.Name); err == nil {
		l.size = info.Size()
	}
	if l.Opened != nil {
		l.Opened(f)
	}
	return nil
}

// Write appends whole lines.
func (l *File) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.file == nil {
		return len(p), nil
	}
	if l.size > 0 && l.size+int64(len(p)) > l.Limit {
		if err := l.rotateLocked(); err != nil {
			return 0, err
		}
	}
	n, err := l.file.Write(p)
	l.size += int64(n)
	return n, err
}

func (l *File) rotateLocked() error {
	if err := os.Rename(l.Name, l.Name+olderSuffix); err != nil && !errors.Is(err, fs.ErrNotExist) {
		// On Windows a reader can prevent the renaming, but not this.
		if err := os.Truncate(l.Name, 0); err != nil {
			return err
		}
	}
	return l.openLocked()
}

// Close ends the writing.
func (l *File) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.file.Close() // every line was written, and a log has nowhere to report a failure
	l.file = nil
}

// Tail returns the whole lines in the last bytes of a log, which may begin in its older file.
func Tail(name string, bytes int64) ([]string, error) {
	var text string
	for _, file := range []string{name, name + olderSuffix} {
		part, whole, err := readEnd(file, bytes-int64(len(text)))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return nil, err
		}
		if part != "" && !strings.HasSuffix(part, "\n") { // a crash has left half a line
			part += "\n"
		}
		text = part + text
		if !whole {
			_, text, _ = strings.Cut(text, "\n")
			break
		}
	}
	return strings.FieldsFunc(text, func(r rune) bool { return r == '\n' }), nil
}

// readEnd returns the last bytes of a file, and whether they are all of it.
func readEnd(name string, bytes int64) (text string, whole bool, err error) {
	f, err := platform.Open(name)
	if err != nil {
		return "", false, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return "", false, err
	}
	from := max(0, info.Size()-max(0, bytes))
	data, err := io.ReadAll(io.NewSectionReader(f, from, info.Size()-from))
	return string(data), from == 0, err
}
