package safetensors

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"tandem/node/models/gguf"
)

// fixtures are small random models of the architectures; testdata/make.py makes them.
var fixtures = []string{"llama", "mistral", "qwen2", "qwen3", "bert", "reranker"}

// folder gives the files of a fixture.
func folder(t testing.TB, name string) Files {
	t.Helper()
	files := Files{}
	root := os.DirFS(filepath.Join("testdata", name))
	err := fs.WalkDir(root, ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		text, err := fs.ReadFile(root, path)
		files[path] = file(text)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

func file(text []byte) File { return File{bytes.NewReader(text), int64(len(text))} }

func convert(t testing.TB, files Files, kind gguf.TensorType) []byte {
	t.Helper()
	m, err := Read(files, kind)
	if err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	if err := m.Write(context.Background(), files, &out); err != nil {
		t.Fatal(err)
	}
	if int64(out.Len()) != m.Size {
		t.Errorf("%d bytes were written, announced were %d", out.Len(), m.Size)
	}
	return out.Bytes()
}

// unread are keys that llama.cpp's converter writes, and that llama.cpp does not read of
// these architectures, or takes for what they say anyway.
var unread = map[string]bool{"general.name": true, "general.size_label": true, "general.file_type": true, "general.finetune": true, "general.basename": true,
	"tokenizer.ggml.add_space_prefix": true, "tokenizer.ggml.clean_spaces": true, "tokenizer.ggml.normalizer.lowercase": true}

// TestAsLlamaCppConverts compares every byte of the weights and every key that the engine
// reads with what llama.cpp's own converter makes of the same files.
func TestAsLlamaCppConverts(t *testing.T) {
	for _, name := range fixtures {
		if name == "reranker" { // llama.cpp's leaves out what it cannot compute: see SecondText
			continue
		}
		t.Run(name, func(t *testing.T) {
			files := folder(t, name)
			var reference struct {
				Tensors map[string]map[string]string
				Keys    map[string]any
			}
			if _, err := files.decode("reference.json", &reference); err != nil {
				t.Fatal(err)
			}
			for _, kind := range Types {
				b := convert(t, files, kind)
				f, err := gguf.Read(bytes.NewReader(b), int64(len(b)))
				if err != nil {
					t.Fatal(err)
				}
				want := reference.Tensors[kind.String()]
				if len(f.Tensors) != len(want) {
					t.Errorf("%s has %d tensors, want %d", kind, len(f.Tensors), len(want))
				}
				for _, tensor := range f.Tensors {
					from := f.DataOffset + tensor.Offset
					sum := sha256.Sum256(b[from : from+tensor.Bytes])
					if got := tensor.Type.String() + " " + hex.EncodeToString(sum[:]); got != want[tensor.Name] {
						t.Errorf("%s: %s is %s, want %s", kind, tensor.Name, got, want[tensor.Name])
					}
				}
				for key, want := range reference.Keys {
					if want == false && name != "bert" { // what llama.cpp takes without the key, too
						continue
					}
					if got := plain(t, f.Metadata[key]); !unread[key] && !reflect.DeepEqual(got, want) {
						t.Errorf("%s: %s is %.200v, want %.200v", kind, key, got, want)
					}
				}
			}
		})
	}
}

// plain is a value as JSON has it.
func plain(t *testing.T, v any) any {
	switch x := v.(type) {
	case gguf.Array:
		v = x.Values
	case float32:
		v = float64(x)
	}
	text, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	var out any
	if err := json.Unmarshal(text, &out); err != nil {
		t.Fatal(err)
	}
	return out
}

// TestSameBytes: nodes know models by their digest, so all must make the same file. A
// digest that changes here means that clusters get new models; that needs a reason.
func TestSameBytes(t *testing.T) {
	got := ""
	for _, name := range fixtures {
		for _, kind := range Types {
			got += fmt.Sprintf("%s %s %x\n", name, kind, sha256.Sum256(convert(t, folder(t, name), kind)))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(generatedModels)) {
		got += fmt.Sprintf("%s %s %x\n", name, gguf.Q8_0, sha256.Sum256(convert(t, generated(t, name), gguf.Q8_0)))
	}
	want, err := os.ReadFile("testdata/digests")
	if err != nil || string(want) != got {
		t.Errorf("the digests in testdata/digests (%v) are now\n%s", err, got)
	}
}
