package llama

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// memoryABI compares places in the tables of virtual functions: a pointer to a
// virtual member is that place in the ABI of all platforms with llama.cpp's
// compilers but Windows' own.
const memoryABI = `
#include <cstring>
#include <cstdio>
#include <type_traits>
#include "ggml-impl.h"
#include "ggml-backend-impl.h"
#include "llama-kv-cache-iswa.h"
#include "llama-model.h"
#include "llama-io.h"
#define TANDEM_ABI_WITHOUT_TYPES
#define TANDEM_ABI_WITHOUT_FUNCTIONS
#include "memory_abi.h"

template <typename F> long place(F f) { long v; std::memcpy(&v, &f, sizeof v); return v; }

#define SAME(ours, theirs, name) if (place(&ours::name) != place(&theirs::name)) { std::printf("%s\n", #theirs "::" #name); bad = 1; }
#define FIELD(ours, theirs, name) static_assert(offsetof(ours, name) == offsetof(theirs, name) && std::is_same<decltype(ours::name), decltype(theirs::name)>::value, #name);

int main() {
    int bad = 0;
    SAME(memory_view, llama_memory_i, state_write)
    SAME(state_writer, llama_io_write_i, write)
    SAME(state_writer, llama_io_write_i, write_tensor)
    SAME(state_writer, llama_io_write_i, n_bytes)
    static_assert(offsetof(backend_view, graph_compute) == offsetof(ggml_backend, iface.graph_compute), "graph_compute");
    static_assert(std::is_same<decltype(ggml_backend_i::graph_compute), ggml_status (*)(ggml_backend *, ggml_cgraph *, int)>::value, "its type");
    using slot_info = llama_kv_cache::slot_info;
    static_assert(sizeof(state_writer) == sizeof(llama_io_write_i) && sizeof(cell_slots) == sizeof(slot_info) && sizeof(cell_batch) == sizeof(llama_ubatch), "fields");
    FIELD(cell_slots, slot_info, s0)
    FIELD(cell_slots, slot_info, s1)
    FIELD(cell_slots, slot_info, strm)
    FIELD(cell_slots, slot_info, idxs)
    FIELD(cell_batch, llama_ubatch, n_tokens)
    FIELD(cell_batch, llama_ubatch, n_pos)
    FIELD(cell_batch, llama_ubatch, pos)
    FIELD(cell_batch, llama_ubatch, n_seq_id)
    FIELD(cell_batch, llama_ubatch, seq_id)
    static_assert(std::is_same<decltype(&llama_kv_cache::apply_ubatch), void (llama_kv_cache::*)(const slot_info &, const llama_ubatch &)>::value, "apply_ubatch");
    using getter = llama_kv_cache * (llama_kv_cache_iswa::*)() const;
    static_assert(std::is_same<decltype(&llama_kv_cache_iswa::get_base), getter>::value && std::is_same<decltype(&llama_kv_cache_iswa::get_swa), getter>::value, "caches");
    auto * memory = reinterpret_cast<llama_memory_i *>(4096);
    if ((void *) static_cast<llama_kv_cache *>(memory) != memory || (void *) static_cast<llama_kv_cache_iswa *>(memory) != memory) { std::puts("base class"); bad = 1; }
    static_assert(std::is_same<llama_state_seq_flags, uint32_t>::value, "flags");
    void (llama_memory_i::*write)(llama_io_write_i &, llama_seq_id, uint32_t) const = &llama_memory_i::state_write;
    (void) write;
    return bad;
}
`

// TestMemoryABI compiles memory_abi.h beside llama.cpp's own headers and compares
// the places of the functions.
func TestMemoryABI(t *testing.T) {
	if testing.Short() {
		t.Skip("runs the C++ compiler")
	}
	header, err := os.ReadFile("memory_abi.h")
	if err != nil {
		t.Fatal(err)
	}
	if out, err := compareABI(t, memoryABI, "memory_abi.h", string(header)); err != nil {
		t.Errorf("memory_abi.h does not fit: %v\n%s", err, out)
	}
	// The check must be able to fail.
	for name, edit := range map[string][2]string{
		"a function is missing": {"    virtual void seq_div() = 0;\n", ""},
		"order":                 {"    virtual void write(const void * src, size_t size) = 0;\n    virtual void write_tensor(const ggml_tensor * tensor, size_t offset, size_t size) = 0;\n", "    virtual void write_tensor(const ggml_tensor * tensor, size_t offset, size_t size) = 0;\n    virtual void write(const void * src, size_t size) = 0;\n"},
	} {
		t.Run(name, func(t *testing.T) {
			if !strings.Contains(string(header), edit[0]) {
				t.Fatalf("memory_abi.h has no %q", edit[0])
			}
			if _, err := compareABI(t, memoryABI, "memory_abi.h", strings.Replace(string(header), edit[0], edit[1], 1)); err == nil {
				t.Error("the wrong header was accepted")
			}
		})
	}
}

// compareABI runs a program that compares a header of this package, under its name, with
// those of the module that carries llama.cpp.
func compareABI(t *testing.T, program, name, header string) ([]byte, error) {
	t.Helper()
	dir := t.TempDir()
	module, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/ollama/ollama").Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	root := strings.TrimSpace(string(module))
	abi, err := os.ReadFile("abi.h")
	if err != nil {
		t.Fatal(err)
	}
	for file, text := range map[string]string{"abi.h": string(abi), name: header, "main.cpp": program} {
		if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	compare, ggml := filepath.Join(dir, "compare"), root+"/ml/backend/ggml/ggml"
	build := exec.Command(goEnv(t, "CXX"), "-std=c++23", "-O1", "-o", compare, "-I", dir, "-I", root+"/llama/llama.cpp/src", "-I", root+"/llama/llama.cpp/include",
		"-I", ggml+"/include", "-I", ggml+"/src", "-I", ggml+"/src/ggml-cpu", filepath.Join(dir, "main.cpp"))
	if out, err := build.CombinedOutput(); err != nil {
		return out, err
	}
	return exec.Command(compare).CombinedOutput()
}
