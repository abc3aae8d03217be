package config

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestShellCommandsKeepTheirSyntaxAndAreHidden(t *testing.T) {
	for command, valid := range map[string]bool{
		`plug off --token "${PLUG_TOKEN}"`: true, `plug --token=$PLUG_TOKEN`: true, `plug --token=$(cat token)`: true, `plug --token=%PLUG_TOKEN%`: true,
		`"$HOME/my plug" "${MODE:-off}"`: true, `"plug off"`: false, "plug\x1b off": false,
	} {
		c, settings, err := LoadConfig(Sources{Flags: map[string][]string{"sleep-command": {command}, "wake-command": {"gpu=" + command}}})
		if (err == nil) != valid || valid && (c.SleepCommand != command || c.WakeCommand("gpu") != command) {
			t.Errorf("%s: %q, %q, %v", command, c.SleepCommand, c.WakeCommands, err)
		}
		if shown := strings.ReplaceAll(fmt.Sprint(settings, err), "plug-on", ""); strings.Contains(shown, "plug") {
			t.Errorf("%s is printed: %s", command, shown)
		}
	}
}

func TestOtherProgramsInheritNoCredentials(t *testing.T) {
	kept := []string{"PATH=/bin", "PLUG_TOKEN=token-of-the-plug", "NODE_NAME=desk"}
	environ := append([]string{"NODE_SECRET=the secret of the tests", "MY_KEY=key-of-the-owner", "VLLM_KEY=key-of-vllm", "TANDEM_INVITATION=x", "NODE_WAKE_COMMAND=gpu=plug password"}, kept...)
	c, _, err := LoadConfig(Sources{Env: environ, YAML: map[string][]string{
		"data-dir": {t.TempDir()}, "api-key": {"owner=${MY_KEY}"}, "upstream": {"vllm=http://127.0.0.1:8000"}, "upstream-key": {"vllm=${VLLM_KEY}"}}})
	if err != nil {
		t.Fatal(err)
	}
	if got := WithoutCredentials(c, append(environ, "NODE_API_KEY=another-key")); !slices.Equal(got, kept) {
		t.Errorf("%q; want %q", got, kept)
	}
}
