package stock

// #include "probe.h"
// #include "shim.h"
import "C"

import (
	"bytes"
	"errors"
	"unsafe"
)

// llama.cpp passes its parameters as structs, whose layout a version string does not prove: forks add
// fields and keep the version. A layout is accepted only if the build's defaults fit it.

const typeF16 = 1

// probeDefaults calls a function that returns a struct of defaults. It reports whether the
// function wrote no more than a T.
func probeDefaults[T any](function C.uintptr_t) (defaults T, fits bool) {
	const poison = 0xa5
	room := bytes.Repeat([]byte{poison}, C.ST_ROOM_BYTES)
	C.st_call_into(function, unsafe.Pointer(&room[0]))
	defaults = *(*T)(unsafe.Pointer(&room[0]))
	rest := room[unsafe.Sizeof(defaults):]
	return defaults, bytes.Count(rest, []byte{poison}) == len(rest)
}

// withRoom returns a struct for ggml to fill, which a later release may have made longer.
func withRoom[T any]() *T { return (*T)(unsafe.Pointer(new([C.ST_ROOM_BYTES / 8]uint64))) }

// probeParams sets library.contextLayout1, or refuses the build.
func probeParams() error {
	if p, fits := probeDefaults[C.st_llama_model_params](api.ModelDefaults); !fits || !areModelDefaults(p) {
		return errors.New("its llama_model_params has a layout that tandem does not know")
	}
	if p, fits := probeDefaults[C.st_llama_context_params](api.ContextDefaults); fits && areContextDefaults(p) {
		return nil
	}
	p, fits := probeDefaults[C.st_llama_context_params_1](api.ContextDefaults)
	if !fits || !areContextDefaults(C.st_from_layout_1(p)) {
		return errors.New("its llama_context_params has a layout that tandem does not know")
	}
	library.contextLayout1 = true
	return nil
}

func areModelDefaults(p C.st_llama_model_params) bool {
	pointers := p.devices | p.tensor_buft_overrides | p.tensor_split | p.progress_callback | p.progress_callback_user_data | p.kv_overrides
	numbers := p.n_gpu_layers != 0 && int(p.split_mode) == splitModes["layer"] && p.main_gpu == 0
	flags := [...]C.bool{p.vocab_only, p.check_tensors, p.use_extra_bufts, p.no_host, p.no_alloc}
	return pointers == 0 && numbers && flags == [...]C.bool{false, false, true, false, false}
}

func areContextDefaults(p C.st_llama_context_params) bool {
	pointers := p.cb_eval | p.cb_eval_user_data | p.abort_callback | p.abort_callback_data | p.samplers | p.ctx_other
	sizes := p.n_batch >= p.n_ubatch && p.n_ubatch > 1 && p.n_seq_max == 1 && p.n_rs_seq == 0 && p.n_threads > 0 && p.n_threads_batch == p.n_threads
	enums := [...]C.int32_t{p.ctx_type, p.rope_scaling_type, p.pooling_type, p.attention_type, p.flash_attn_type, p.type_k, p.type_v}
	flags := [...]C.bool{p.embeddings, p.offload_kqv, p.no_perf, p.op_offload, p.swa_full, p.kv_unified}
	return pointers == 0 && sizes && p.yarn_ext_factor == -1 && p.moe_cache_size == 0 && p.n_samplers == 0 &&
		enums == [...]C.int32_t{0, -1, -1, -1, -1, typeF16, typeF16} && flags == [...]C.bool{false, true, true, true, true, false}
}

// contextDefaults are in the layout of the pinned release, whatever the build's is.
func contextDefaults() C.st_llama_context_params {
	return C.st_context_defaults(api.ContextDefaults, C.bool(library.contextLayout1))
}

// newContext returns 0 if it fails.
func newContext(weights uintptr, p C.st_llama_context_params) uintptr {
	if library.contextLayout1 {
		return uintptr(C.st_new_context_1(api.NewContext, api.ContextDefaults, C.uintptr_t(weights), p))
	}
	return uintptr(C.st_new_context(api.NewContext, C.uintptr_t(weights), p))
}
