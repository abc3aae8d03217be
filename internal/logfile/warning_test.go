package logfile

import (
	"strings"
	"testing"
)

func TestATemplatesErrorIsRedactedWithoutAPrefix(t *testing.T) {
	for _, reason := range []string{"chat template, line 3: no key ", "chat template: stopped: ", "the model's chat template refuses this conversation: "} {
		if got := RedactWarning(reason + "my diary"); strings.Contains(got, "diary") || !strings.Contains(got, "chat template") {
			t.Errorf("%q becomes %q", reason, got)
		}
	}
}
