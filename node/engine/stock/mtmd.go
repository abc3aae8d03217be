package stock

/*
#include "shim.h"

// From mtmd.h.
typedef struct {
    bool use_gpu;
    uintptr_t device;
    bool print_timings;
    int n_threads;
    uintptr_t image_marker, media_marker;
    int flash_attn_type;
    bool warmup;
    int image_min_tokens, image_max_tokens;
    uintptr_t cb_eval, cb_eval_user_data;
    int32_t batch_max_tokens;
    uintptr_t progress_callback, progress_callback_user_data;
} st_mtmd_context_params;
typedef struct { uint32_t t, x, y, z; } st_mtmd_decoder_pos;

static st_mtmd_context_params st_mtmd_defaults(uintptr_t function) { return ((st_mtmd_context_params(*)(void)) function)(); }

static uintptr_t st_mtmd_open(uintptr_t function, uintptr_t path, uintptr_t model, st_mtmd_context_params p) {
    return ((uintptr_t(*)(uintptr_t, uintptr_t, st_mtmd_context_params)) function)(path, model, p);
}

static st_mtmd_decoder_pos st_mtmd_position(uintptr_t function, uintptr_t image, int32_t first, size_t row) {
    return ((st_mtmd_decoder_pos(*)(uintptr_t, int32_t, size_t)) function)(image, first, row);
}
*/
import "C"

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"unsafe"

	"tandem/node/engine"
	"tandem/node/engine/internal/loading"
)

// mtmd is the part of mtmd.h that this package calls.
var mtmd struct {
	LogSet    func(callback unsafe.Pointer, verbose uintptr) `c:"mtmd_log_set"`
	Defaults  C.uintptr_t                                    `c:"mtmd_context_params_default"`
	Open      C.uintptr_t                                    `c:"mtmd_init_from_file"`
	Free      func(p projector)                              `c:"mtmd_free"`
	NonCausal func(p projector, chunk uintptr) bool          `c:"mtmd_decode_use_non_causal"`

	NewBitmap  func(width, height uint32, rgb *byte) uintptr                                     `c:"mtmd_bitmap_init"`
	FreeBitmap func(bitmap uintptr)                                                              `c:"mtmd_bitmap_free"`
	Tokenize   func(p projector, chunks uintptr, parts []C.uintptr_t, n int, special bool) int32 `c:"mtmd_tokenize_from_parts"`

	NewChunks      func() uintptr                      `c:"mtmd_input_chunks_init"`
	FreeChunks     func(chunks uintptr)                `c:"mtmd_input_chunks_free"`
	ChunkCount     func(chunks uintptr) int            `c:"mtmd_input_chunks_size"`
	Chunk          func(chunks uintptr, i int) uintptr `c:"mtmd_input_chunks_get"`
	ChunkText      func(chunk uintptr, n *int) *int32  `c:"mtmd_input_chunk_get_tokens_text"`
	ChunkImage     func(chunk uintptr) uintptr         `c:"mtmd_input_chunk_get_tokens_image"`
	ChunkRows      func(chunk uintptr) int             `c:"mtmd_input_chunk_get_n_tokens"`
	ChunkPositions func(chunk uintptr) int32           `c:"mtmd_input_chunk_get_n_pos"`
	Position       C.uintptr_t                         `c:"mtmd_image_tokens_get_decoder_pos"`

	Encode func(p projector, chunk uintptr) int32 `c:"mtmd_encode_chunk"`
	Output func(p projector) *float32             `c:"mtmd_get_output_embd"`
}

var bindMtmd = sync.OnceValue(func() error {
	if err := bindLibrary("mtmd", &mtmd); err != nil {
		return err
	}
	mtmd.LogSet(C.st_on_log, 0)
	if p, fits := probeDefaults[C.st_mtmd_context_params](mtmd.Defaults); !fits || !areProjectorDefaults(p) {
		return errors.New("its mtmd_context_params has a layout that tandem does not know")
	}
	return nil
})

func areProjectorDefaults(p C.st_mtmd_context_params) bool {
	pointers := p.device | p.cb_eval | p.cb_eval_user_data | p.progress_callback | p.progress_callback_user_data
	numbers := [...]C.int{p.flash_attn_type, p.image_min_tokens, p.image_max_tokens}
	return pointers == 0 && p.media_marker != 0 && p.n_threads > 0 && p.batch_max_tokens > 0 && numbers == [...]C.int{-1, -1, -1}
}

// projector is an mtmd_context. Only encode is not safe for concurrent use.
type projector uintptr

// openProjector puts the encoder on the CPU or on the device of the output layer, as the memory
// estimate does. maxRows caps the resolution; 0: the projector's own cap.
func openProjector(m *model, maxRows int) (p projector, err error) {
	if err := bindMtmd(); err != nil {
		return 0, err
	}
	o, params := m.options, C.st_mtmd_defaults(mtmd.Defaults)
	onGPU := len(m.gpus) > 0 && !o.CPUEncoder && (o.GPULayers < 0 || o.GPULayers > m.info.Layers)
	params.use_gpu, params.warmup, params.print_timings, params.n_threads = C.bool(onGPU), C.bool(onGPU), false, C.int(o.Threads)
	if onGPU {
		params.device = C.uintptr_t(m.gpus[len(m.gpus)-1])
	}
	if maxRows > 0 {
		params.image_max_tokens = C.int(maxRows)
	}
	var pins runtime.Pinner
	defer pins.Unpin()
	log, _ := logged(func() {
		p = projector(C.st_mtmd_open(mtmd.Open, pinnedText(&pins, o.Projector), C.uintptr_t(m.weights), params))
	})
	if p == 0 {
		return 0, errors.New(loading.Cause(log))
	}
	return p, nil
}

// tokenize resizes and tiles an image; without pixels it only counts. The caller frees the chunks.
func (p projector) tokenize(width, height int, rgb []byte) (chunks uintptr, err error) {
	bitmap := mtmd.NewBitmap(uint32(width), uint32(height), unsafe.SliceData(rgb))
	defer mtmd.FreeBitmap(bitmap)
	var pins runtime.Pinner
	defer pins.Unpin()
	part := []uintptr{0, bitmap} // an mtmd_input_part
	chunks = mtmd.NewChunks()
	var status int32
	log, _ := logged(func() { status = mtmd.Tokenize(p, chunks, []C.uintptr_t{pinned(&pins, part)}, 1, false) })
	if status != 0 {
		mtmd.FreeChunks(chunks)
		return 0, fmt.Errorf("llama: preprocessing an image of %dx%d pixels: %s", width, height, loading.Cause(log))
	}
	return chunks, nil
}

func (p projector) describe(chunks uintptr) engine.ImageLayout {
	layout := engine.ImageLayout{Chunks: make([]engine.ImageChunk, mtmd.ChunkCount(chunks)), NonCausal: mtmd.NonCausal(p, 0)}
	for i := range layout.Chunks {
		if chunk := mtmd.Chunk(chunks, i); mtmd.ChunkImage(chunk) != 0 {
			layout.Chunks[i] = engine.ImageChunk{Rows: mtmd.ChunkRows(chunk), Positions: int(mtmd.ChunkPositions(chunk))}
		} else {
			var n int
			first := mtmd.ChunkText(chunk, &n)
			// libmtmd emits -1 for a separator that the vocabulary lacks.
			layout.Chunks[i].Tokens = engine.TextTokens(slices.Clone(unsafe.Slice(first, n)))
		}
	}
	return layout
}

func (p projector) layout(width, height int) (engine.ImageLayout, error) {
	chunks, err := p.tokenize(width, height, nil)
	if err != nil {
		return engine.ImageLayout{}, err
	}
	defer mtmd.FreeChunks(chunks)
	return p.describe(chunks), nil
}

// encode runs the encoder on a tile, and returns rows of width values.
func (p projector) encode(chunk uintptr, width int) ([]float32, error) {
	var status int32
	log, _ := logged(func() { status = mtmd.Encode(p, chunk) })
	if err := decodeError(0, log); err != nil {
		return nil, err
	}
	if status != 0 {
		return nil, fmt.Errorf("llama: vision encoder: %s", loading.Cause(log))
	}
	return slices.Clone(unsafe.Slice(mtmd.Output(p), mtmd.ChunkRows(chunk)*width)), nil
}

// mropePositions returns the planes of positions for rows [from, to) of a tile that begins at
// position first.
func mropePositions(chunk uintptr, first, from, to int) []int32 {
	n, image := to-from, C.uintptr_t(mtmd.ChunkImage(chunk))
	planes := make([]int32, mropePlanes*n)
	for i := range n {
		p := C.st_mtmd_position(mtmd.Position, image, C.int32_t(first), C.size_t(from+i))
		planes[i], planes[n+i], planes[2*n+i], planes[3*n+i] = int32(p.t), int32(p.y), int32(p.x), int32(p.z)
	}
	return planes
}
