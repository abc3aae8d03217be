package gguf

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"regexp"
	"strconv"

	"tandem/internal/platform"
)

// MaxShards bounds the files of a split model; published ones have up to about 50.
const MaxShards = 256

var shardPattern = regexp.MustCompile(`(?s)^(.*)-([0-9]{5})-of-([0-9]{5})(\.(?i:gguf))$`)

// ShardName is the name under which llama.cpp looks for shard i (from 0) of count.
func ShardName(prefix string, i, count int) string {
	return fmt.Sprintf("%s-%05d-of-%05d.gguf", prefix, i+1, count)
}

// ShardNames expands the path of any shard to the paths of all, and returns their common
// prefix. names is nil if path is not named like one of several shards.
func ShardNames(path string) (prefix string, names []string) {
	m := shardPattern.FindStringSubmatch(path)
	if m == nil {
		return "", nil
	}
	number, _ := strconv.Atoi(m[2])
	count, _ := strconv.Atoi(m[3])
	if count < 2 || count > MaxShards || number < 1 || number > count {
		return "", nil
	}
	for i := range count {
		names = append(names, fmt.Sprintf("%s-%05d-of-%s%s", m[1], i+1, m[3], m[4]))
	}
	return m[1], names
}

// Shard returns the file's index (from 0) and the shard count, which is below 2 unless
// the model is split.
func (f *File) Shard() (index, count int) {
	i, _ := f.Metadata["split.no"].(uint16)
	n, _ := f.Metadata["split.count"].(uint16)
	return int(i), int(n)
}

func (f *File) isShard() bool {
	_, count := f.Shard()
	return count > 1
}

// ReadPart is Read for one file of a model that has several. A shard or an adapter is
// checked only as far as is possible in isolation, and has no Summary except for a first
// shard's NeedsEngine and what follows it: it must pass
// OpenShards or CheckAdapter before it is loaded.
func ReadPart(r io.ReaderAt, size int64) (*File, error) {
	f, v, err := newDecoder(r, size).header()
	if err != nil {
		return nil, err
	}
	if index, count := f.Shard(); count > 1 && index == 0 {
		_, _, err = f.architecture()
		f.noteNeeds()
	} else if count < 2 && f.Text("general.type") != "adapter" && !f.IsProjector() && !f.IsDrafter() {
		err = f.check(v)
	}
	if err != nil {
		return nil, err
	}
	return f, nil
}

// OpenPart is ReadPart for a path.
func OpenPart(path string) (*File, error) {
	f, err := platform.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	return ReadPart(f, info.Size())
}

// OpenShards checks the files of a model, in order and under any names. The result has the
// first shard's metadata, and the tensors and total size of all; each tensor's Offset
// refers to its own shard.
func OpenShards(paths []string) (*File, error) {
	return joinShards(len(paths), func(i int) (*File, *vocab, error) { return openHeader(paths[i], false) })
}

// ReadShards is OpenShards for streams, of which it reads little more than the headers. open
// returns a file from its start, and its size.
func ReadShards(count int, open func(i int) (io.ReadCloser, int64, error)) (*File, error) {
	return joinShards(count, func(i int) (*File, *vocab, error) {
		r, size, err := open(i)
		if err != nil {
			return nil, nil, err
		}
		defer r.Close()
		return (&decoder{r: bufio.NewReaderSize(r, 64<<10), size: uint64(max(size, 0))}).header()
	})
}

func joinShards(files int, header func(i int) (*File, *vocab, error)) (*File, error) {
	if files < 1 || files > MaxShards {
		return nil, refuse("split.count", "is %d, allowed are 1 to %d", files, MaxShards)
	}
	f, v, err := header(0)
	if err == nil && files > 1 {
		err = f.join(files, header)
	}
	if err == nil {
		err = f.check(v)
	}
	if err != nil {
		return nil, err
	}
	return f, nil
}

// join adds the tensors of the other files to f, the header of the first.
func (f *File) join(files int, header func(i int) (*File, *vocab, error)) error {
	var tensors []Tensor
	seen := map[string]bool{}
	for i := range files {
		shard := f
		if i > 0 {
			var err error
			if shard, _, err = header(i); err != nil {
				return ShardError(i, files, err)
			}
			f.Size += shard.Size
		}
		if _, count := shard.Shard(); count != files {
			return refuse("split.count", "is %d in file %d, but the model was given as %d files", count, i+1, files)
		}
		if index, ok := shard.Metadata["split.no"].(uint16); !ok || int(index) != i {
			return refuse("split.no", "is %v in shard %d of %d, expected the uint16 %d", shard.Metadata["split.no"], i+1, files, i)
		}
		for _, t := range shard.Tensors {
			if seen[t.Name] {
				return refuse("tensor "+t.Name, "is in two shards; download all shards from the same source")
			}
			seen[t.Name] = true
		}
		if tensors = append(tensors, shard.Tensors...); len(tensors) > MaxTensors {
			return refuse("tensor count", "is more than %d in all shards together", MaxTensors)
		}
	}
	if n, ok := f.Metadata["split.tensors.count"].(int32); !ok || int(n) != len(tensors) {
		return refuse("split.tensors.count", "is %v, expected the int32 %d, the number of tensors in the shards", f.Metadata["split.tensors.count"], len(tensors))
	}
	f.Tensors, f.joined = tensors, true
	return nil
}

// ShardError names the shard (from 0) that is missing or malformed. Other errors are
// returned unchanged.
func ShardError(i, count int, err error) error {
	field := fmt.Sprintf("shard %d of %d", i+1, count)
	if format, ok := errors.AsType[*FormatError](err); ok {
		return refuse(field+": "+format.Field, "%s", format.Reason)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return refuse(field, "is missing; a split model needs all its files, in one directory")
	}
	return err
}
