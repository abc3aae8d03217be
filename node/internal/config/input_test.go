package config

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"
)

// fromEverySource gives an option one value as a flag, in the environment and in the config
// file. name is what an error must call it.
func fromEverySource(t *testing.T, o option, value string, check func(name string, c Config, err error)) {
	t.Helper()
	file, err := ReadYAML(fmt.Appendf(nil, "%s: %s\n", o.flag, strconv.Quote(value)))
	if err != nil {
		t.Fatal(err)
	}
	for name, s := range map[string]Sources{
		"--" + o.flag:       {Flags: map[string][]string{o.flag: {value}}},
		o.env():             {Env: []string{o.env() + "=" + value}},
		"t.yaml: " + o.flag: {YAML: file, YAMLName: "t.yaml"},
	} {
		c, _, err := LoadConfig(o.with(s))
		check(name, c, err)
	}
}

// with adds the setting that an option refers to.
func (o option) with(s Sources) Sources {
	if strings.HasPrefix(o.flag, "upstream-") {
		s.Env = append(s.Env, "NODE_UPSTREAM=up=http://box.lan")
	}
	return s
}

func mustLoad(t *testing.T, o option, value string) Config {
	t.Helper()
	c, _, err := LoadConfig(o.with(Sources{Flags: map[string][]string{o.flag: {value}}}))
	if err != nil {
		t.Fatalf("%v (a new kind of option needs a value in sample)", err)
	}
	return c
}

func wantRead(t *testing.T, o option, typed, meant string) {
	t.Helper()
	want := mustLoad(t, o, meant)
	fromEverySource(t, o, typed, func(name string, c Config, err error) {
		if err != nil || !reflect.DeepEqual(c, want) {
			t.Errorf("%s: %q is read as %q, %v; want %q", name, typed, o.get(&c), err, meant)
		}
	})
}

func wantRefused(t *testing.T, o option, values ...string) {
	t.Helper()
	for _, typed := range values {
		fromEverySource(t, o, typed, func(name string, c Config, err error) {
			if err == nil || !strings.HasPrefix(err.Error(), name+": ") || !strings.Contains(err.Error(), "allowed: ") {
				t.Errorf("%s: %q is read as %q, %v; want an error that names it", name, typed, o.get(&c), err)
			}
		})
	}
}

// sample is a valid value of an option.
func sample(t *testing.T, o option) string {
	switch {
	case o.flag == "upstream":
		return "up=http://box.lan"
	case strings.HasPrefix(o.flag, "upstream-"):
		return "up=correct-horse"
	case o.secret() && o.arg != "NODE=COMMAND":
		return "correct-horse-battery"
	case o.flag == "draft-model":
		return "/models/small.gguf"
	case o.inHome:
		return t.TempDir()
	case o.flag == "model-gpus":
		return "qwen3:8b=CUDA0"
	case o.arg == "NAME=PORT":
		return "peer=19496"
	case o.arg == "NODE=COMMAND":
		return "gpu=plug --on"
	case o.arg == "ORIGIN":
		return "https://chat.example"
	case o.arg == "CIDR":
		return "192.168.1.0/24"
	case o.fixed != "":
		return o.fixed
	case o.def != "":
		return o.def
	}
	return "box.lan"
}

func optionNamed(flag string) option {
	all := options()
	return all[slices.IndexFunc(all, func(o option) bool { return o.flag == flag })]
}

func TestEverySettingIsReadAsMeantOrRefused(t *testing.T) {
	for _, o := range options() {
		v := sample(t, o)
		for _, typed := range []string{" " + v + "\t", v + "\r", "\ufeff" + v, v + "\u200b", v + "\u00a0"} {
			wantRead(t, o, typed, v)
		}
		wantRefused(t, o, `"`+v+`"`, "'"+v+"'", "“"+v+"”", v+"\n"+v)
		if !o.shell { // the shell expands variables
			wantRefused(t, o, "${NOT_SET_ANYWHERE}", "$NOT_SET_ANYWHERE", "${NOT_SET_ANYWHERE:?}", "$HOME_OF_NOBODY/models", "$(cat the-key-file)",
				"%NOT_SET_ANYWHERE%", "{{ not_set_anywhere }}")
		}

		want := mustLoad(t, o, v)
		for _, s := range []Sources{
			{YAML: map[string][]string{o.flag: {"${VALUE}"}}, Env: []string{"VALUE=" + v}},
			{YAML: map[string][]string{o.flag: {"$VALUE"}}, Env: []string{"VALUE=" + v + "\r"}},
			{YAML: map[string][]string{o.flag: {"${VALUE:-" + v + "}"}}, Env: []string{"VALUE="}},
			{Env: []string{"\ufeff" + o.env() + "=" + v}},
		} {
			if c, _, err := LoadConfig(o.with(s)); err != nil || !reflect.DeepEqual(c, want) || !slices.Equal(s.Given()[o.flag], []string{v}) {
				t.Errorf("%+v is read as %q and given as %q, %v", s, o.get(&c), s.Given(), err)
			}
		}
		if _, _, err := LoadConfig(Sources{YAML: map[string][]string{o.flag: {"${VALUE}"}}, Env: []string{"VALUE="}}); err == nil && !o.shell {
			t.Errorf("%s: an empty variable is accepted", o.flag)
		}
		if _, _, err := LoadConfig(o.with(Sources{YAML: map[string][]string{o.flag: {v, v}}})); (err == nil) != o.list {
			t.Errorf("%s: a list of two values: %v", o.flag, err)
		}
	}
}

func TestSettingsByType(t *testing.T) {
	for _, o := range options() {
		v := sample(t, o)
		switch {
		case o.arg == "BYTES":
			for typed, meant := range map[string]string{"1,5GiB": "1536MiB", "1,5 GB": "1500MB", "1,024MiB": "1GiB", "32k": "32000B", "2gib": "2GiB"} {
				wantRead(t, o, typed, meant)
			}
			wantRefused(t, o, "-1", "8", "16384", "1,500GB", "1.024MiB", "50%", "2GiB/", "")
		case slices.Contains([]string{"ctx", "batch", "block"}, o.flag):
			wantRead(t, o, "1k", "1024")
			wantRead(t, o, "1K", "1024")
			wantRefused(t, o, "-1", "1,5k", "1.024", "1,024", "-1k", "1km", "k", "4398046511105m", "")
		case strings.HasSuffix(o.arg, "N") && o.arg != "ORIGIN":
			wantRefused(t, o, "1,5", "1.5", "32k", "-2", "0x2", "2/", "")
			if !strings.Contains(o.usage, "-1 is") {
				wantRefused(t, o, "-1")
			}
		case o.arg == "TIME":
			if strings.Contains(o.usage, "-1 is") {
				wantRead(t, o, "-1", "-1s")
			} else {
				wantRefused(t, o, "-1")
			}
			wantRefused(t, o, "1,5h", "300", "32k", "1d", "5M", "")
		case o.inHome:
			wantRead(t, o, v+"/", v)
			wantRefused(t, o, "~/without-a-home", "~someone/models")
		case strings.Contains(o.arg, "|"):
			wantRead(t, o, strings.ToUpper(v), v)
			wantRefused(t, o, v+"/", "-1", "")
		case o.arg == "ADDR":
			wantRead(t, o, v+"/", v)
			if o.flag == "listen" {
				wantRead(t, o, "http://"+v, v)
			} else {
				wantRefused(t, o, "http://"+v)
			}
			wantRefused(t, o, "9494", "box.lan", "127,0,0,1:9494", "127.0.0.1:-1", "127.0.0.1:32k", "")
		case strings.HasPrefix(strings.ToLower(o.arg), "host"):
			wantRead(t, o, v+"/", v)
			wantRefused(t, o, "a.lan b.lan", "a.lan;b.lan", "192,168,1,10", "192.168.1.300", "*.lan", "9495", "-1", "box.lan/path")
		}
	}
	wantRead(t, optionNamed("ctx"), "32k", "32768")
	wantRead(t, optionNamed("ctx"), "1M", "1048576")
}

func TestOriginsAndHostsAsBrowsersSendThem(t *testing.T) {
	for flag, values := range map[string]map[string]string{
		"allow-origin": {"https://chat.example/": "https://chat.example", "HTTPS://chat.example:443/c/1?x#y": "https://chat.example", "http://box:3000/": "http://box:3000",
			"http://[::1]:80/": "http://[::1]", "app://obsidian.md": "app://obsidian.md", "chrome-extension://abc/": "chrome-extension://abc", "*": "*", "null": "null", "file://": "file://"},
		"allow-host": {"https://ai.example/ui/": "ai.example", "http://ai.example:9494/": "ai.example:9494", "ai.example.": "ai.example", "[fd00::1]": "fd00::1", "*": "*"},
	} {
		o := optionNamed(flag)
		for typed, want := range values {
			if c := mustLoad(t, o, typed); o.get(&c) != want {
				t.Errorf("%s: %q is read as %q, want %q", flag, typed, o.get(&c), want)
			}
		}
	}
	wantRefused(t, optionNamed("allow-origin"), "chat.example", "localhost:3000", "https://*.example", "chrome-extension://*", "https://", "https://a.example https://b.example", "https://me@chat.example", "https://bücher.example")
}

func TestRemappedPorts(t *testing.T) {
	o := optionNamed("advertise-port")
	c := mustLoad(t, o, "peer=1, gossip=19495,peer=19496")
	for flag, want := range map[string]uint16{"listen": 0, "gossip": 19495, "peer": 19496} {
		if got := AdvertisedPort(c, flag); got != want {
			t.Errorf("%s: port %d, want %d", flag, got, want)
		}
	}
	wantRefused(t, o, "19496", "19496:9496", "api=1", "peer", "peer=", "peer=0", "peer=65536", "peer=-1", "peer=box:1")
	for advertise, ok := range map[string]bool{"box": true, "fd00::1": true, "box:19495": true, "box:9495": false} {
		_, _, err := LoadConfig(Sources{Flags: map[string][]string{"advertise": {advertise}, o.flag: {"gossip=19495"}}})
		if (err == nil) != ok {
			t.Errorf("--advertise %s beside gossip=19495: %v", advertise, err)
		}
	}
}

func TestAdvertiseAutoIsTheDefault(t *testing.T) {
	if got := mustLoad(t, optionNamed("advertise"), "auto").Advertise; got != "" {
		t.Errorf("auto is the host %q", got)
	}
}

func TestModelReferences(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.MkdirAll(filepath.Join("shelf", "big, old"), 0o755); err != nil {
		t.Fatal(err)
	}
	o := optionNamed("model")
	for typed, want := range map[string][]string{"shelf/": {"./shelf"}, "./": {"./"}, "./shelf/big, old": {"./shelf/big, old"}, "hf.co/a/b/": {"hf.co/a/b"}, "llama3,qwen3:4b": {"llama3", "qwen3:4b"}} {
		if c := mustLoad(t, o, typed); !slices.Equal(c.Models, want) {
			t.Errorf("%q is read as %q, want %q", typed, c.Models, want)
		}
	}
	wantRefused(t, o, "qwen2,5:7b", "qwen3:1,7b")
	wantRefused(t, optionNamed("draft-model"), "./shelf")
}

func TestPasswordsKeepTheirDollarSigns(t *testing.T) {
	for _, secret := range []string{"$2b$12$R9h/cIPz0gi.URNNX3", "pa$$word$WITH-dollars", "$ecret-of-the-house", "x${9!-of-a-generator}", "100%SURE%of-this-one"} {
		if c, _, err := LoadConfig(Sources{YAML: map[string][]string{"secret": {secret}}}); err != nil || c.Secret != secret {
			t.Errorf("%q is read as %q, %v", secret, c.Secret, err)
		}
	}
}

func TestFilesAsWindowsSavesThem(t *testing.T) {
	for name, encode := range map[string]func(string) (string, error){
		"UTF-8 with a mark": unicode.UTF8BOM.NewEncoder().String,
		"UTF-16":            unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().String,
	} {
		file, _ := encode("---\r\nctx: 32k\r\nname: box\r\n---\r\n")
		if got, err := ReadYAML([]byte(file)); err != nil || !reflect.DeepEqual(got, map[string][]string{"ctx": {"32k"}, "name": {"box"}}) {
			t.Errorf("%s: %q, %v", name, got, err)
		}
		if file, _ = encode("correct-horse-battery\r\n"); FileValue([]byte(file)) != "correct-horse-battery" {
			t.Errorf("%s: the secret is %q", name, FileValue([]byte(file)))
		}
	}
}

func TestYAMLThatWouldLoseAValue(t *testing.T) {
	for file, want := range map[string]string{
		"api-key: #horse-battery": "api-key: ", "api-key: !horse-battery": "api-key: ", "api-key: &horse-battery": "api-key: ", "api-key: *horse-battery": "api-key: ",
		"api-key: !secret horse-battery": "api-key: ", "ctx: 512\nlisten: [::]:9494": "listen: ", "allow-origin: *": "allow-origin: ", "ctx: 512\n---\nbatch: 8": "one YAML document",
	} {
		if got, err := ReadYAML([]byte(file + "\n")); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "horse") {
			t.Errorf("%q: %q, %v", file, got, err)
		}
	}
}

func FuzzConfigFile(f *testing.F) {
	f.Add("kv-ram: 1,5GiB\napi-key: a=${KEY}\nallow-origin: [https://a.example/]\n")
	f.Fuzz(func(t *testing.T, text string) {
		file, err := ReadYAML([]byte(text))
		if err != nil {
			return
		}
		c, _, err := LoadConfig(Sources{YAML: file, Env: []string{"KEY=horse-battery"}})
		if err == nil && slices.ContainsFunc(c.APIKeys, variable.MatchString) {
			t.Errorf("a variable's name is a key: %q", c.APIKeys)
		}
	})
}

func TestSecretInUseKeepsItsQuotes(t *testing.T) {
	const secret = `"correct-horse-battery"`
	dir := t.TempDir()
	sources := Sources{Env: []string{"NODE_DATA_DIR=" + dir, "NODE_SECRET=" + secret}}
	if _, _, err := LoadConfig(sources); err == nil || !strings.Contains(err.Error(), "quotes") {
		t.Errorf("on a new node: %v", err)
	}
	if err := os.WriteFile(filepath.Join(dir, "secret"), []byte(secret+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if c, _, err := LoadConfig(sources); err != nil || c.Secret != secret {
		t.Errorf("on an upgraded node: %q, %v", c.Secret, err)
	}
}
