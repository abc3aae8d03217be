package config

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"tandem/internal/apikey"
	"tandem/internal/logfile"
	"tandem/internal/platform"
	"tandem/internal/platform/power"
)

// Setting is one effective value and where it came from: default, a file name,
// an environment variable, or a flag.
type Setting struct{ Name, Value, Origin string }

// Sources are the places that settings come from, in rising order of strength:
// YAML, then Env, then Flags. Flags and YAML are by option name.
type Sources struct {
	YAML     map[string][]string
	YAMLName string
	Env      []string // as of os.Environ
	Flags    map[string][]string
	// Auto makes ctx, parallel, batch, kv-ram, kv-disk and max-models default to "auto", as the command
	// does. Without it they default to 4096, 4, 1GiB, 10GiB and 2, so that a value which a program
	// assigns to the returned Config always holds.
	Auto bool
}

// LoadConfig merges the sources over the defaults. The error lists every fault,
// each with the name of the setting as the user wrote it, its value and what is
// allowed.
func LoadConfig(s Sources) (Config, []Setting, error) {
	var c Config
	var settings []Setting
	var faults, secretFaults []error
	var secret []string
	env := s.environment()
	known := map[string]bool{}
	for _, o := range options() {
		known[o.flag] = true
		name, origin, values := s.strongest(o, env)
		if o.flag == "tls" && s.impliesTLS() {
			origin, values = "--listen", []string{"auto"}
		}
		if found := o.apply(&c, name, origin, values, env["HOME"]); o.flag == "secret" && found != nil {
			secret, secretFaults = values, found
		} else {
			faults = append(faults, found...)
		}
		settings = append(settings, Setting{Name: o.flag, Value: o.show(&c), Origin: origin})
	}
	if secretFaults != nil && !c.keepSecretInUse(secret[len(secret)-1]) {
		faults = append(secretFaults, faults...)
	}
	for _, key := range slices.Sorted(maps.Keys(s.YAML)) {
		switch {
		case known[key]:
		case known[trim(key)]:
			faults = append(faults, fmt.Errorf("%s: %q: the name has an invisible character; type the line again", s.YAMLName, key))
		default:
			faults = append(faults, fmt.Errorf("%s: %s: no such setting; `tandem config` lists them", s.YAMLName, key))
		}
	}
	faults = append(faults, c.cross()...)
	return c, settings, errors.Join(faults...)
}

// SettingsOf lists the values of a configuration, with their origins if those are known.
func SettingsOf(c Config) (settings []Setting) {
	if c.Settings != nil {
		return c.Settings
	}
	for _, o := range options() {
		settings = append(settings, Setting{Name: o.flag, Value: o.show(&c)})
	}
	return settings
}

// keepSecretInUse accepts a refused secret if the data directory has the same. Earlier releases took
// quotes literally, and removing them would cut this node off from its cluster.
func (c *Config) keepSecretInUse(secret string) bool {
	kept, err := platform.ReadFile(filepath.Join(c.DataDir, "secret"))
	if err != nil || FileValue(kept) != secret || CheckSecret(secret) != nil {
		return false
	}
	c.Secret = secret
	return true
}

// Given returns the values of the settings that some source has, by option name: one text for
// each item of a list, with the config file's variables expanded. LoadConfig checks them.
func (s Sources) Given() map[string][]string {
	given, env := map[string][]string{}, s.environment()
	for _, o := range options() {
		if _, origin, values := s.strongest(o, env); origin != "default" {
			given[o.flag] = []string{}
			for _, v := range values {
				items, _ := o.items(v, env["HOME"])
				given[o.flag] = append(given[o.flag], items...)
			}
		}
	}
	return given
}

func (s Sources) environment() map[string]string {
	env := map[string]string{}
	for _, kv := range s.Env {
		if k, v, ok := strings.Cut(kv, "="); ok {
			env[trim(k)] = v // the first name of an env file may follow a byte order mark
		}
	}
	env["HOME"] = cmp.Or(env["HOME"], env["USERPROFILE"]) // its name on Windows
	return env
}

// strongest returns the values that hold for an option, its name in their source, and that source.
func (s Sources) strongest(o option, env map[string]string) (name, origin string, values []string) {
	if v, ok := s.Flags[o.flag]; ok {
		return "--" + o.flag, "--" + o.flag, v
	}
	if v, ok := env[o.env()]; ok {
		return o.env(), o.env(), []string{v}
	}
	for _, v := range s.YAML[o.flag] {
		values = append(values, expand(trim(v), env))
	}
	switch {
	case len(values) > 0: // a key without a value leaves the default
		return s.YAMLName + ": " + o.flag, s.YAMLName, values
	case o.fixed != "" && !s.Auto:
		return "--" + o.flag, "default", []string{o.fixed}
	}
	return "--" + o.flag, "default", []string{o.def}
}

// items splits one text of a source into values in their usual spelling.
func (o option) items(v, home string) (items []string, err error) {
	parts := []string{trim(v)}
	if o.split != nil {
		parts, err = o.split(parts[0], home)
	} else if o.list {
		parts = strings.Split(v, ",")
	}
	for _, part := range parts {
		if part = trim(part); part == "" && o.list {
			continue
		}
		if o.inHome {
			part = InHome(part, home)
		}
		if o.normal != nil {
			part = o.normal(part)
		}
		items = append(items, part)
	}
	return items, err
}

func (o option) apply(c *Config, name, origin string, values []string, home string) (faults []error) {
	refuse := func(value string, err error) {
		if value = strconv.Quote(value); o.secret() || o.flag == "upstream" && strings.ContainsAny(value, "@?#") {
			value = "(hidden)"
		} else if o.flag == "upstream" || o.flag == "model" {
			value = logfile.RedactURLs(value)
		}
		faults = append(faults, fmt.Errorf("%s: %s: %w; allowed: %s", name, value, err, o.allowed))
	}
	if !o.list && len(values) > 1 && origin != "--"+o.flag { // of repeated flags the last holds
		refuse(strings.Join(values, ", "), errors.New("is a list, but the setting takes one value"))
		return faults
	}
	for _, v := range values {
		items, err := o.items(v, home)
		if whole := trim(v); quoted.MatchString(whole) && !o.shell { // also around a list
			err = cmp.Or(err, checkText(whole))
		}
		if err != nil {
			refuse(v, err)
			continue
		}
		for _, item := range items {
			if origin == "default" && item == "" {
				continue
			}
			if origin != "default" {
				err = o.check(item)
			}
			if err == nil && o.anyCase {
				err = o.set(c, strings.ToLower(item))
			} else if err == nil {
				err = o.set(c, item)
			}
			if err != nil {
				refuse(item, err)
			}
		}
	}
	return faults
}

func (o option) check(item string) error {
	if o.shell {
		return checkCommand(item)
	}
	if o.inHome && strings.HasPrefix(item, "~") {
		return errors.New("begins with ~, which is expanded only as ~/ and if HOME is set")
	}
	return checkText(item)
}

func (o option) secret() bool {
	return o.flag == "secret" || o.flag == "api-key" || o.flag == "upstream-key" || o.shell
}

// show is the effective value; secrets are not printed.
func (o option) show(c *Config) string {
	v := o.get(c)
	if o.secret() && v != "" {
		return "(hidden)"
	}
	items := strings.Split(v, ",")
	for i := range items {
		items[i] = logfile.RedactURLs(items[i])
	}
	return strings.Join(items, ",")
}

// cross checks what one value alone cannot tell. It changes nothing.
func (c *Config) cross() []error {
	var faults []error
	if c.SleepAfter > 0 && c.SleepCommand == "" && power.SuspendCommand == "" {
		faults = append(faults, errors.New("--sleep-after: no suspend command is known for this system; give one with --sleep-command"))
	}
	if _, err := c.UpstreamServers(); err != nil {
		faults = append(faults, err)
	}
	if c.KVTransport == "rdma" && c.RDMA == "off" {
		faults = append(faults, errors.New("--kv-transport rdma: RDMA is off; add --rdma auto or --rdma require"))
	}
	if c.KVTransport == "shm" && c.KVShared == "off" {
		faults = append(faults, errors.New("--kv-transport shm: shared memory is off; remove --kv-shared off"))
	}
	if c.Secret != "" && c.SecretFile != "" {
		faults = append(faults, errors.New("--secret and --secret-file: both are given; allowed: one of them"))
	}
	if _, port, err := net.SplitHostPort(c.Advertise); err == nil {
		if remapped := AdvertisedPort(*c, "gossip"); remapped != 0 && port != strconv.Itoa(int(remapped)) {
			faults = append(faults, fmt.Errorf("--advertise and --advertise-port: they give the gossip ports %s and %d; allowed: one of them", port, remapped))
		}
	}
	if c.TLS == "auto" && c.TLSCert+c.TLSKey != "" {
		faults = append(faults, errors.New("--tls auto and --tls-cert or --tls-key: both are given; allowed: one of them"))
	}
	if n := len(c.APIKeys); n > apikey.MaxKeys {
		faults = append(faults, fmt.Errorf("--api-key: there are %d keys; allowed: %d", n, apikey.MaxKeys))
	}
	return faults
}
