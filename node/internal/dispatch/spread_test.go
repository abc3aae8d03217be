package dispatch

import (
	"testing"

	"tandem/node/internal/contract"
)

func TestRenumberRefusalsOfOlderPeers(t *testing.T) {
	for sent, want := range map[string]string{
		"input 3 has 900 tokens, but the model takes 512": "input 203 has 900 tokens, but the model takes 512",
		"document 0 and the query have 75 tokens":         "document 200 and the query have 75 tokens",
		"the query has 900 tokens":                        "the query has 900 tokens",
	} {
		refusal := contract.ContextExceeded(0, 0)
		refusal.Message = sent
		if got := renumber(refusal, 200).Error(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
