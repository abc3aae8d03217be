package power

import (
	"testing"
	"testing/fstest"
)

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

func TestBatteryIn(t *testing.T) {
	for name, c := range map[string]struct {
		files map[string]string
		want  bool
	}{
		"no supplies": {},
		"laptop":      {map[string]string{"AC/type": "Mains", "BAT0/type": "Battery", "BAT0/present": "1"}, true},
		"empty bay":   {map[string]string{"BAT0/type": "Battery", "BAT0/present": "0"}, false},
		"mouse":       {map[string]string{"hidpp_battery_0/type": "Battery", "hidpp_battery_0/scope": "Device"}, false},
		"UPS":         {map[string]string{"ups/type": "UPS"}, false},
	} {
		supplies := fstest.MapFS{}
		for path, content := range c.files {
			supplies[path] = &fstest.MapFile{Data: []byte(content + "\n")}
		}
		if got := batteryIn(supplies); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
