package safetensors

import (
	"fmt"
	"strings"
	"testing"

	"tandem/node/models/gguf"
)

// tools/e2e/vision.py converts and runs a trained model.
func TestVisionConfig(t *testing.T) {
	files := folder(t, "llama")
	text, _ := files.read(configName)
	files[configName] = file(fmt.Appendf(nil, `{"architectures":["Idefics3ForConditionalGeneration"],"text_config":%s,"vision_config":{"image_size":384,"patch_size":14},"scale_factor":3}`, text))
	files[preprocessorName] = file([]byte(`{"size":{"longest_edge":1536}}`))
	m, err := Read(files, gguf.Q8_0)
	if err != nil {
		t.Fatal(err)
	}
	if p := m.Projector.tensors; m.tensors[0].from != "model.text_model.embed_tokens.weight" || p[0].shape[0] != 9*1152 || p[1].shape[1] != 729 {
		t.Errorf("%+v, %+v", m.tensors[0], p[:2])
	}
	for _, tc := range []struct {
		file, key string
		value     any
	}{
		{configName, "text_config.model_type", "gemma"}, {configName, "vision_config.hidden_act", "relu"}, {configName, "scale_factor", 2},
		{configName, "vision_config.patch_size", 0}, {configName, "vision_config.num_hidden_layers", 1 << 30}, {preprocessorName, "image_std", []int{1, 0, 1}},
	} {
		if _, err := Read(with(t, files, tc.file, tc.key, tc.value), gguf.Q8_0); err == nil || !strings.Contains(err.Error(), tc.key) {
			t.Errorf("%s = %v: %v", tc.key, tc.value, err)
		}
	}
}
