package need

import (
	"flag"
	"fmt"
	"strings"
	"testing"
)

// recorder notes how a test would have ended.
type recorder struct {
	testing.TB
	outcome string
}

func (r *recorder) Skip(reason ...any) { r.outcome = "skipped: " + fmt.Sprint(reason...) }

func (r *recorder) Fatalf(format string, a ...any) {
	r.outcome = "failed: " + fmt.Sprintf(format, a...)
}

func TestOutcomes(t *testing.T) {
	run := flag.Lookup("test.run").Value
	defer run.Set(run.String())
	engine := func(t testing.TB) { Engine(t) }
	program := func(t testing.TB) { Program(t, "no-such-program") }
	for name, c := range map[string]struct {
		declare             func(testing.TB)
		run, strict, engine string
		want                string
	}{
		// tools/test/go.sh finds the slow tests by these words.
		"slow":               {declare: Slow, strict: "1", want: "skipped: slow test: "},
		"slow and selected":  {declare: Slow, run: ".", want: "ran"},
		"long":               {declare: Long, strict: "1", want: "skipped: long test: "},
		"long and selected":  {declare: Long, run: ".", want: "ran"},
		"engine":             {declare: engine, engine: "dir", strict: "1", want: "ran"},
		"no engine":          {declare: engine, want: "skipped: no stock engine"},
		"no engine, strict":  {declare: engine, strict: "1", want: "failed: no stock engine"},
		"no program":         {declare: program, want: "skipped: no-such-program"},
		"no program, strict": {declare: program, strict: "1", want: "failed: no-such-program"},
	} {
		t.Setenv("TANDEM_TEST_STRICT", c.strict)
		t.Setenv("TANDEM_TEST_ENGINE", c.engine)
		if err := run.Set(c.run); err != nil {
			t.Fatal(err)
		}
		r := &recorder{TB: t, outcome: "ran"}
		c.declare(r)
		if !strings.HasPrefix(r.outcome, c.want) {
			t.Errorf("%s: got %q, want %q", name, r.outcome, c.want)
		}
	}
}
