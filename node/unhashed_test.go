package node_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"tandem/internal/household"
	"tandem/node"
	"tandem/node/models/gguf/gguftest"
)

// A file that is put into a directory is listed within seconds, and hashed up to a minute later.
func TestAPeersModelAnswersBeforeItsTurnToBeHashed(t *testing.T) {
	requests := [][2]string{
		{"/v1/completions", `{"model":%q,"prompt":"a","max_tokens":1}`},
		{"/v1/embeddings", `{"model":%q,"input":"a"}`},
		{"/tokenize", `{"model":%q,"content":"a"}`},
		{"/api/show", `{"model":%q}`},
		{"/api/pull", `{"model":%q,"stream":false}`},
		{"/admin/models/alias", `{"name":"reading","models":[%q]}`},
		{"/admin/models/pin", `{"model":%q,"replicas":1}`},
	}
	shelf := t.TempDir()
	shelve := func(name string) {
		w := gguftest.Llama().Writer()
		w.Set("general.name", name)
		if err := os.WriteFile(filepath.Join(shelf, name+".gguf"), gguftest.Files(w)[0], 0o600); err != nil {
			t.Error(err)
		}
	}
	shelve("first")
	household.Run(t, func(t *testing.T, h *household.House) {
		h.Start(household.Spec{Flags: "--model " + shelf + frugal})
		front := h.Start(household.Spec{Flags: "--model " + h.Tiny + frugal})
		h.Settle()
		for i := range requests {
			shelve(fmt.Sprint("book", i))
		}
		shelve("unasked")
		unhashed := func() int {
			_, list := front.Get("/api/tags")
			return strings.Count(list, strings.Repeat("0", 64))
		}
		front.Until("the files are listed", func(node.Status) bool { return unhashed() == len(requests)+1 })
		for i, r := range requests {
			mustPost(t, front, r[0], fmt.Sprintf(r[1], fmt.Sprint("book", i)))
		}
		mustComplete(t, front, promptOf("reading", 0, 10, 1))
		if got := unhashed(); got != 2 {
			t.Errorf("%d files are not hashed, want 2: one was only shown, and one not asked for", got)
		}
	})
}
