package power

import "testing"

var logindCases = map[string]string{
	"": "",
	"Name=ann\nClass=user\nState=active\nIdleHint=no\n\nBlockInhibited=\n":                                  "ann is using the machine",
	"Name=ann\nClass=user\nState=active\nIdleHint=yes\n\nName=bob\nClass=user\nState=online\nIdleHint=no\n": "bob is using the machine",
	"Name=ann\nClass=user\nState=closing\nIdleHint=no\n":                                                    "",
	"Name=sddm\nClass=greeter\nState=active\nIdleHint=no\n\nName=ann\nClass=manager\nIdleHint=no\n":         "",
	"Name=ann\nClass=user\nState=active\nIdleHint=no\nLockedHint=yes\n":                                     "",
	"BlockInhibited=handle-power-key:handle-suspend-key\n":                                                  "",
	"BlockInhibited=shutdown:sleep\n":                                                                       "a program inhibits sleep",
}

func TestLogindUse(t *testing.T) {
	for text, want := range logindCases {
		if got := logindUse(text); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func FuzzLogindUse(f *testing.F) {
	for text := range logindCases {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if logindUse(text) != "" && logindUse(text+"\n\nClass=user\nIdleHint=yes\n") == "" {
			t.Error("an idle session hides a user")
		}
	})
}
