package loading

import (
	"encoding/binary"
	"math"

	"tandem/node/models/gguf"
)

// Override has the layout of llama_model_kv_override, which is the same in both engines.
type Override struct {
	tag   int32
	key   [128]byte
	_     [0]int64 // aligns value
	value [128]byte
}

// Values of llama_model_kv_override_type.
const (
	overrideInt    = 0
	overrideFloat  = 1
	overrideString = 3
)

// Overrides returns the metadata that llama.cpp must use instead of the file's, followed by the
// empty entry that ends the list: gguf.Corrections, and numbers, which may be nil.
func Overrides(path string, vocabOnly bool, numbers map[string]int) (list []Override) {
	add := func(key string, tag int32, value []byte) {
		o := Override{tag: tag}
		copy(o.key[:len(o.key)-1], key)
		copy(o.value[:len(o.value)-1], value)
		list = append(list, o)
	}
	if vocabOnly { // the first part of a split model has the whole vocabulary
		add("split.count", overrideInt, binary.NativeEndian.AppendUint64(nil, 1))
	}
	for key, number := range numbers {
		add(key, overrideInt, binary.NativeEndian.AppendUint64(nil, uint64(number)))
	}
	values, _ := gguf.Overrides(path) // the load reports an unreadable file
	for key, value := range values {
		switch v := value.(type) {
		case float64:
			add(key, overrideFloat, binary.NativeEndian.AppendUint64(nil, math.Float64bits(v)))
		case string:
			add(key, overrideString, []byte(v))
		}
	}
	return append(list, Override{})
}
