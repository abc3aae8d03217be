package sampling

import (
	"fmt"
	"testing"
)

func TestGrammarsAreKept(t *testing.T) {
	var g grammars
	first, err := g.compile(`root ::= "a"`)
	if err != nil {
		t.Fatal(err)
	}
	for i := range 3 * grammarsMax {
		if _, err := g.compile(fmt.Sprintf(`root ::= "%d"`, i)); err != nil {
			t.Fatal(err)
		}
		if again, _ := g.compile(`root ::= "a"`); again != first {
			t.Fatal("a grammar in use was forgotten")
		}
	}
	if len(g.recent) != grammarsMax {
		t.Errorf("%d grammars are kept", len(g.recent))
	}
}
