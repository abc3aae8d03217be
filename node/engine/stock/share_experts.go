package stock

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unsafe"

	"tandem/node/engine/internal/graphcut"
)

// llama.cpp's expert cache consists of banks on a GPU, a view of a bank for each cached weight, and for
// each layer a table on the host that maps its experts to slots of the banks. This file gives them memory
// in a stage that is cut from the graph.

const slotMapPrefix = graphcut.ExpertCachePrefix + "slot_map"

var errNoExpertCache = errors.New("this build of llama.cpp makes no expert cache for a stage that is cut from the graph")

// stageCache is the expert cache of a share.
type stageCache struct {
	api struct {
		Weight func(model uintptr, name string) *tensor `c:"llama_model_get_tensor" cxx:"_ZNK11llama_model10get_tensorEPKc"`
	}
	weights        uintptr
	banks, slotMap bool // they have been provided for
}

// allowExpertCache makes a model that was loaded with no_alloc pass for an ordinary one, until restore is
// called. Otherwise the cache of a new context would not know where its tables are. The context's other
// buffers still take no memory, because createContext defers them.
func (s *share) allowExpertCache(weights uintptr) (restore func(), err error) {
	s.experts = &stageCache{weights: weights}
	if err := bind(library.handle, &s.experts.api); err != nil {
		return nil, fmt.Errorf("%w: %w", errNoExpertCache, err)
	}
	// The leading fields of llama_hparams. They follow a std::string, whose size depends on the C++ library.
	type hparams struct {
		vocabOnly, noAlloc bool
		_                  [6]byte
		context, width     uint32
	}
	const searched = 128 // bytes of llama_model
	model := *(*unsafe.Pointer)(unsafe.Pointer(&weights))
	for offset := 0; offset < searched; offset += 4 {
		h := (*hparams)(unsafe.Add(model, offset))
		if int(h.context) == archNumber(weights, "context_length") && int32(h.width) == api.Width(weights) && h.noAlloc && !h.vocabOnly {
			h.noAlloc = false
			return func() { h.noAlloc = true }, nil
		}
	}
	return nil, errNoExpertCache
}

func isExpertCache(t *tensor) bool { return strings.HasPrefix(t.name(), graphcut.ExpertCachePrefix) }

// provideExpertCache prepares a bank or a table, and all its siblings.
func (s *share) provideExpertCache(t *tensor) error {
	if s.held[t] {
		return nil
	}
	if strings.HasPrefix(t.name(), slotMapPrefix) {
		for _, table := range t.siblings() { // they stay in their deferred buffer, which is host memory
			empty := table.hostBytes()
			for i := range empty {
				empty[i] = 0xff // slot -1
			}
			s.held[table] = true
		}
		s.experts.slotMap = true
		return nil
	}
	buffers, err := s.allocateCleared(slices.DeleteFunc(t.siblings(), func(t *tensor) bool { return t.c.view_src != nil }))
	for _, buffer := range buffers {
		api.SetUsage(buffer, usageWeights) // so that their operations run on that GPU
	}
	s.experts.banks = true
	return err
}

// cachedWeights lists the weights for which the cache stands in among some nodes. It reads them, although no node does.
func (s *share) cachedWeights(nodes []*graphcut.Tensor) (weights []*graphcut.Tensor) {
	if s.experts == nil {
		return nil
	}
	for _, node := range nodes {
		if name, isCached := strings.CutPrefix(node.String(), graphcut.ExpertCachePrefix); isCached {
			if t := s.experts.api.Weight(s.experts.weights, name); t != nil && s.lacksMemory(t) {
				weights = append(weights, (*graphcut.Tensor)(unsafe.Pointer(t)))
			}
		}
	}
	return weights
}

// checkExpertCache fails if a cache was asked for, and the stage's graphs have not shown it.
func (s *share) checkExpertCache() error {
	if c := s.experts; c != nil && !(c.banks && c.slotMap) {
		return errNoExpertCache
	}
	return nil
}
