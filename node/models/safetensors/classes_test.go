package safetensors

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"

	"tandem/node/models/gguf"
)

// generatedModels have the tokenizer and the sizes of the fixture mistral, and these keys of config.json.
var generatedModels = map[string]string{
	"smollm3":        `{"architectures": ["SmolLM3ForCausalLM"], "num_hidden_layers": 4, "no_rope_layers": [1, 1, 1, 0], "tie_word_embeddings": null}`,
	"granite":        `{"architectures": ["GraniteForCausalLM"], ` + graniteScales + `}`,
	"granite-moe":    `{"architectures": ["GraniteMoeForCausalLM"], "num_local_experts": 3, "num_experts_per_tok": 2, ` + graniteScales + `}`,
	"granite-hybrid": `{"architectures": ["GraniteMoeHybridForCausalLM"], "num_local_experts": 0, "shared_intermediate_size": 64, "position_embedding_type": "rope", "layer_types": ["attention", "attention"], ` + graniteScales + `}`,
}

const graniteScales = `"attention_multiplier": 0.25, "embedding_multiplier": 12, "residual_multiplier": 0.5, "logits_scaling": 4`

// generated builds a model with the tensor names and shapes of the transformers library.
// Every weight is the number of its row in its tensor.
func generated(t *testing.T, name string) Files {
	t.Helper()
	files := folder(t, "mistral")
	var keys map[string]any
	if err := json.Unmarshal([]byte(generatedModels[name]), &keys); err != nil {
		t.Fatal(err)
	}
	for key, value := range keys {
		files = with(t, files, configName, key, value)
	}
	layer := map[string][]int{
		"input_layernorm": {32}, "post_attention_layernorm": {32},
		"self_attn.q_proj": {64, 32}, "self_attn.k_proj": {32, 32}, "self_attn.v_proj": {32, 32}, "self_attn.o_proj": {32, 64},
	}
	switch name {
	case "granite-moe":
		layer["block_sparse_moe.router.layer"] = []int{3, 32}
		layer["block_sparse_moe.input_linear"] = []int{3, 96, 32}
		layer["block_sparse_moe.output_linear"] = []int{3, 32, 48}
	case "granite-hybrid":
		layer["shared_mlp.input_linear"] = []int{128, 32}
		layer["shared_mlp.output_linear"] = []int{32, 64}
	default:
		layer["mlp.gate_proj"] = []int{48, 32}
		layer["mlp.up_proj"] = []int{48, 32}
		layer["mlp.down_proj"] = []int{32, 48}
	}
	shapes := map[string][]int{embeddingName: {368, 32}, "model.norm.weight": {32}}
	layers := 4
	if name != "smollm3" {
		shapes[outputName] = []int{368, 32}
		layers = 2
	}
	for i := range layers {
		for part, shape := range layer {
			shapes[fmt.Sprintf("model.layers.%d.%s.weight", i, part)] = shape
		}
	}
	files[wholeName] = numberedRows(t, shapes)
	return files
}

func numberedRows(t *testing.T, shapes map[string][]int) File {
	t.Helper()
	header := map[string]any{}
	var data []byte
	for _, name := range slices.Sorted(maps.Keys(shapes)) {
		shape := shapes[name]
		start := len(data)
		count := 1
		for _, n := range shape {
			count *= n
		}
		for i := range count {
			data = binary.LittleEndian.AppendUint32(data, math.Float32bits(float32(i/shape[len(shape)-1])))
		}
		header[name] = map[string]any{"dtype": "F32", "shape": shape, "data_offsets": []int{start, len(data)}}
	}
	text, err := json.Marshal(header)
	if err != nil {
		t.Fatal(err)
	}
	return file(slices.Concat(binary.LittleEndian.AppendUint64(nil, uint64(len(text))), text, data))
}

// rowRanges lists the numbers from bounds[0] up to bounds[1], from bounds[2] up to bounds[3], and so on.
func rowRanges(bounds ...float32) (rows []float32) {
	for pair := range slices.Chunk(bounds, 2) {
		for row := pair[0]; row < pair[1]; row++ {
			rows = append(rows, row)
		}
	}
	return rows
}

func TestClasses(t *testing.T) {
	interleaved := []float32{0, 8, 1, 9, 2, 10, 3, 11, 4, 12, 5, 13, 6, 14, 7, 15, 16, 24, 17, 25, 18, 26, 19, 27, 20, 28, 21, 29, 22, 30, 23, 31}
	for name, want := range map[string]struct {
		keys map[string]any
		rows map[string][]float32 // of the source, by tensor of layer 1
	}{
		"smollm3": {
			map[string]any{"general.architecture": "smollm3"},
			map[string][]float32{"attn_k": interleaved, "ffn_up": rowRanges(0, 48)},
		},
		"granite": {
			map[string]any{"granite.attention.scale": 0.25, "granite.embedding_scale": 12.0, "granite.residual_scale": 0.5, "granite.logit_scale": 4.0},
			map[string][]float32{"attn_k": interleaved, "ffn_up": rowRanges(0, 48)},
		},
		"granite-hybrid": {
			map[string]any{"granite.feed_forward_length": 64.0, "granite.logit_scale": 4.0, "granite.expert_count": nil},
			map[string][]float32{"attn_k": interleaved, "ffn_gate": rowRanges(0, 64), "ffn_up": rowRanges(64, 128), "ffn_down": rowRanges(0, 32)},
		},
		"granite-moe": {
			map[string]any{"granitemoe.expert_count": 3.0, "granitemoe.expert_used_count": 2.0, "granitemoe.logit_scale": 4.0},
			map[string][]float32{
				"attn_k":        interleaved,
				"ffn_gate_inp":  rowRanges(0, 3),
				"ffn_gate_exps": rowRanges(0, 48, 96, 144, 192, 240),
				"ffn_up_exps":   rowRanges(48, 96, 144, 192, 240, 288),
				"ffn_down_exps": rowRanges(0, 96),
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			b := convert(t, generated(t, name), gguf.F16)
			f, err := gguf.Read(bytes.NewReader(b), int64(len(b)))
			if err != nil {
				t.Fatal(err)
			}
			for key, value := range want.keys {
				if got := plain(t, f.Metadata[key]); got != value {
					t.Errorf("%s is %v, want %v", key, got, value)
				}
			}
			rows := map[string][]float32{}
			for _, tensor := range f.Tensors {
				values := unpack(nil, dtype(tensor.Type.String()), b[f.DataOffset+tensor.Offset:][:tensor.Bytes])
				rows[tensor.Name] = slices.Compact(values)
				if strings.Contains(tensor.Name, "ffn_gate_inp") && tensor.Type != gguf.F32 {
					t.Errorf("the router %s is rounded to %s", tensor.Name, tensor.Type)
				}
			}
			for part, numbers := range want.rows {
				if got := rows["blk.1."+part+".weight"]; !slices.Equal(got, numbers) {
					t.Errorf("%s has the rows %v, want %v", part, got, numbers)
				}
			}
		})
	}
}

func TestClassesRefuseOtherComputations(t *testing.T) {
	for _, tc := range []struct {
		model, key string
		value      any
	}{
		{"smollm3", "no_rope_layers", []int{1, 0, 1, 0}},
		{"smollm3", "no_rope_layers", []int{1, 1, 1}},
		{"smollm3", "mlp_bias", true},
		{"smollm3", "attention_bias", true},
		{"granite", "residual_multiplier", 0},
		{"granite", "logits_scaling", 1e39},
		{"granite-moe", "num_experts_per_tok", 4},
		{"granite-hybrid", "layer_types", []string{"mamba", "attention"}},
		{"granite-hybrid", "layer_types", nil},
		{"granite-hybrid", "num_local_experts", 4},
		{"granite-hybrid", "position_embedding_type", "nope"},
	} {
		_, err := Read(with(t, generated(t, tc.model), configName, tc.key, tc.value), gguf.Q8_0)
		if refused, ok := errors.AsType[*Error](err); !ok || refused.Field != tc.key {
			t.Errorf("%s with %s %v: got %v", tc.model, tc.key, tc.value, err)
		}
	}
}
