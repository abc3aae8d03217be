package prompt

import (
	"strings"
	"testing"

	"tandem/node/engine/enginetest"
	"tandem/node/internal/contract"
)

func TestALongInputGetsAdviceForItsRoute(t *testing.T) {
	for _, length := range []int{20, 100_000} { // counted, and estimated
		for hasField, want := range map[bool]string{true: "set truncate to true", false: "use /api/embed"} {
			r := &contract.EmbedRequest{Inputs: []contract.Prompt{{Text: strings.Repeat("x", length)}}, TruncateField: hasField}
			_, err := FitInputs(t.Context(), enginetest.Vocab{}, 16, r, &Plan{})
			if err == nil || !strings.Contains(err.Error(), want) || hasField && strings.Contains(err.Error(), "/api/embed") {
				t.Errorf("%d bytes, with the field %v: %v", length, hasField, err)
			}
		}
	}
}
