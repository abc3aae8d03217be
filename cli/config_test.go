package cli

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// runInHome runs a command for a user whose files are all in one directory.
func runInHome(home string, args ...string) (status int, output string) {
	var out bytes.Buffer
	environ := []string{"HOME=" + home, "NODE_DATA_DIR=" + filepath.Join(home, "data")}
	status = Run(context.Background(), Env{Args: args, Environ: environ, Out: &out, Err: &out})
	return status, strings.Join(strings.Fields(out.String()), " ")
}

func TestStoredSettings(t *testing.T) {
	home := t.TempDir()
	for _, step := range []struct {
		command string
		status  int
		want    string
	}{
		{"config set ctx 8k", 0, "settings.yaml it applies from the node's next start"},
		{"config", 0, "ctx 8192 " + filepath.Join(home, "data", "settings.yaml")},
		{"config --ctx 1024", 0, "ctx 1024 --ctx"},
		{"config set ctx many", 2, "is not a whole number"},
		{"config set ctx 1 2", 2, "it takes one"},
		{"config set context 1", 2, "is no setting"},
		{"config set data-dir elsewhere", 2, "NODE_DATA_DIR"},
		{"config set kv-transport rdma", 2, "RDMA is off"},
		{"config", 0, "ctx 8192"},
		{"config set OLLAMA_KEEP_ALIVE 1h", 0, "stored keep-alive"},
		{"config set allow-host a.example b.example", 0, "stored allow-host"},
		{"config", 0, "allow-host a.example,b.example"},
		{"config unset ctx", 0, "removed ctx"},
		{"config", 0, "ctx auto default"},
	} {
		if status, output := runInHome(home, strings.Fields(step.command)...); status != step.status || !strings.Contains(output, step.want) {
			t.Errorf("tandem %s: status %d, want %d and %q in:\n%s", step.command, status, step.status, step.want, output)
		}
	}
}

func TestAStoredFaultCanBeRemoved(t *testing.T) {
	home := t.TempDir()
	runInHome(home, "config", "set", "name", "desk")
	if err := os.WriteFile(filepath.Join(home, "data", "settings.yaml"), []byte("ctx: many\nbatch: few\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"ctx", "batch"} {
		if status, _ := runInHome(home, "config"); status != 2 {
			t.Errorf("with a wrong %s, the status is %d", name, status)
		}
		if status, output := runInHome(home, "config", "unset", name); status != 0 {
			t.Errorf("unset %s: %s", name, output)
		}
	}
	if status, output := runInHome(home, "config"); status != 0 {
		t.Error(output)
	}
}

func TestAnotherProgramsSettingsAreNotRead(t *testing.T) {
	home := t.TempDir()
	if err := writeWithDir(filepath.Join(home, "data", "settings.yaml"), []byte("theme: dark\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if status, output := runInHome(home, "config"); status != 0 {
		t.Error(output)
	}
}

func TestAServiceInheritsStoredSettingsOnce(t *testing.T) {
	home := t.TempDir()
	runInHome(home, "config", "set", "ctx", "8192")
	runInHome(home, "config", "set", "name", "desk")
	s := &service{config: filepath.Join(home, "config.yaml")}
	given := map[string][]string{"name": {"attic"}}
	if err := s.inherit(given, filepath.Join(home, "data")); err != nil || given["ctx"][0] != "8192" || given["name"][0] != "attic" {
		t.Fatalf("the service gets %v: %v", given, err)
	}
	if err := s.writeSettings(given, false); err != nil {
		t.Fatal(err)
	}
	clear(given)
	if err := s.inherit(given, filepath.Join(home, "data")); err != nil || len(given) > 0 {
		t.Errorf("a service that has settings gets %v: %v", given, err)
	}
}

func TestNegativeValuesAreNoFlags(t *testing.T) {
	home := t.TempDir()
	for command, want := range map[string]string{"config set keep-alive -1": "keep-alive -1s", "config set keep-alive -5m --json": "keep-alive -5m", "config set keep-alive -- -2s": "keep-alive -2s"} {
		_, said := runInHome(home, strings.Fields(command)...)
		if _, shown := runInHome(home, "config"); !strings.Contains(shown, want) {
			t.Errorf("tandem %s did not store %q: %s", command, want, said)
		}
	}
}

func TestAReplacedListNamesItsLosses(t *testing.T) {
	home := t.TempDir()
	for _, c := range []struct{ setting, first, second, named string }{
		{"api-key", "owner=private-key-of-the-owner", "guest:infer=private-key-of-the-guest", "key owner"},
		{"wake-command", "attic=plug private", "desk=plug private", "for attic"},
		{"upstream", "a=http://127.0.0.1:1/private", "b=http://127.0.0.1:2/private", "a=http://127.0.0.1:1/"},
	} {
		runInHome(home, "config", "set", c.setting, c.first)
		if status, said := runInHome(home, "config", "set", c.setting, c.first, c.second); status != 0 || strings.Contains(said, "no longer") {
			t.Errorf("adding to %s: %s", c.setting, said)
		}
		_, said := runInHome(home, "config", "set", c.setting, c.second)
		_, shown := runInHome(home, "config")
		if !strings.Contains(said, c.named) || strings.Contains(strings.ReplaceAll(said+shown, home, ""), "private") {
			t.Errorf("replacing %s: %s\n%s", c.setting, said, shown)
		}
	}
}

func TestMisspeltSettingsCanBeRemoved(t *testing.T) {
	home := t.TempDir()
	if _, said := runInHome(home, "config", "unset", "ctx"); strings.Contains(said, "removed") {
		t.Errorf("nothing was stored: %s", said)
	}
	for command, file := range map[string]string{"unset kv_ram": "kv_ram: 1GiB", "unset kv-ram": "NODE_KV_RAM: 1GiB", "set kv-ram 2GiB": "kv_ram: 1GiB", "unset context": "context: 1"} {
		if err := os.WriteFile(filepath.Join(home, "data", "settings.yaml"), []byte(file), 0o600); err != nil {
			t.Fatal(err)
		}
		_, said := runInHome(home, strings.Fields("config "+command)...)
		if status, fault := runInHome(home, "config"); status != 0 {
			t.Errorf("%s said %q, and left: %s", command, said, fault)
		}
	}
}
