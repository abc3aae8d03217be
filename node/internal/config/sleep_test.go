package config

import (
	"strings"
	"testing"
)

func TestSleepSettings(t *testing.T) {
	c, _, err := LoadConfig(Sources{Flags: map[string][]string{"wake-command": {"gpu=plug --on=1,2", "gpu2=other"}}})
	if err != nil || c.SleepAfter != 0 || c.WakeCommand("gpu") != "plug --on=1,2" || c.WakeCommand("gp") != "" {
		t.Errorf("sleeps after %v, wakes with %q: %v", c.SleepAfter, c.WakeCommands, err)
	}
	for _, bad := range [][2]string{{"sleep-after", "-1"}, {"sleep-after", "5ms"}, {"sleep-after", "20"}, {"wake-timeout", "0"}, {"wake-command", "plug on"}, {"wake-command", "gpu="}} {
		_, _, err := LoadConfig(Sources{Flags: map[string][]string{bad[0]: {bad[1]}}})
		shown := `"` + bad[1]
		if bad[0] == "wake-command" {
			shown = "(hidden)"
		}
		if err == nil || !strings.Contains(err.Error(), "--"+bad[0]+": "+shown) || !strings.Contains(err.Error(), "allowed: ") {
			t.Errorf("%v: %v", bad, err)
		}
	}
}
