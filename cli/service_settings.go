package cli

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"tandem/atomicfile"
	"tandem/node"
)

// givenSettings are those of the flags, the environment and --config, by name.
func (a *app) givenSettings() (map[string][]string, error) {
	if _, _, err := a.ownConfig(); err != nil { // it checks them
		return nil, err
	}
	if a.namedConfigFile() == "" {
		return a.givenSources().Given(), nil
	}
	s, err := a.sources()
	return s.Given(), err
}

// inherit adds the stored settings of the node that becomes the service, unless the service has
// settings already.
func (s *service) inherit(given map[string][]string, dataDir string) error {
	file := node.StoredSettings(dataDir)
	if own, _ := s.storedSettings(); len(own.YAML) > 0 || !exists(file) {
		return nil
	}
	stored, err := (&service{config: file}).storedSettings()
	for name, values := range stored.YAML {
		if _, isGiven := given[name]; !isGiven {
			given[name] = values
		}
	}
	return err
}

// settle makes the settings mean in the service what they mean here: it runs in another
// folder, and that of the machine as a user who cannot read the owner's secret file.
func (s *service) settle(given map[string][]string, home string) error {
	dir, err := os.Getwd()
	if err != nil {
		return err
	}
	absolute := func(path string) string {
		if path = node.InHome(path, home); filepath.IsAbs(path) {
			return path
		}
		return filepath.Join(dir, path)
	}
	for _, name := range []string{"data-dir", "models-dir", "secret-file", "backends", "tls-cert", "tls-key", "tls-ca"} {
		if v := given[name]; len(v) > 0 && v[0] != "" {
			given[name] = []string{absolute(v[0])}
		}
	}
	if v := given["engine"]; len(v) > 0 && v[0] != "auto" && v[0] != "embedded" {
		given["engine"] = []string{absolute(v[0])}
	}
	if v := given["draft-model"]; len(v) > 0 && node.IsPath(v[0]) {
		given["draft-model"] = []string{absolute(v[0])}
	}
	if file := given["secret-file"]; s.system && len(file) > 0 && file[0] != "" {
		secret, err := os.ReadFile(file[0])
		if err != nil {
			return usageError{fmt.Errorf("--secret-file: %w", err)}
		}
		text, err := io.ReadAll(textReader(bytes.NewReader(secret)))
		if err != nil {
			return usageError{fmt.Errorf("--secret-file: %w", err)}
		}
		delete(given, "secret-file")
		given["secret"] = []string{strings.TrimSpace(string(text))}
	}
	for i, ref := range given["model"] {
		if node.IsPath(ref) {
			given["model"][i] = absolute(ref)
		}
	}
	return nil
}

// givenFiles are the models, engines and certificates that the settings name.
func givenFiles(given map[string][]string) []string {
	return slices.Concat(given["model"], given["draft-model"], given["backends"], given["engine"], given["tls-cert"], given["tls-key"])
}

// writeSettings keeps the file as it is if no setting is given.
func (s *service) writeSettings(given map[string][]string, force bool) error {
	settings := settingsYAML(given)
	old, err := os.ReadFile(s.config)
	switch {
	case err == nil && len(given) > 0 && len(old) > 0 && !bytes.Equal(old, settings) && !force:
		return usageError{fmt.Errorf("%s already has different settings; edit it, or overwrite it with --force", s.config)}
	case err == nil && len(given) == 0:
		return nil
	case err != nil && !errors.Is(err, os.ErrNotExist):
		return err
	}
	return writeWithDir(s.config, settings, 0o600)
}

func writeWithDir(file string, data []byte, mode os.FileMode) error {
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}
	return atomicfile.Write(file, data, mode)
}

// storedSettings reads the service's file.
func (s *service) storedSettings() (node.Sources, error) {
	return (&app{configFile: s.config}).sources()
}

// settingsYAML is a config file with these settings. Quoted Go strings of printable
// text are YAML.
func settingsYAML(given map[string][]string) []byte {
	var b bytes.Buffer
	b.WriteString("# Settings of tandem; `tandem serve --help` lists them, `tandem config --config` this file shows what holds.\n")
	for _, name := range slices.Sorted(maps.Keys(given)) {
		if values := given[name]; len(values) == 1 {
			fmt.Fprintf(&b, "%s: %s\n", name, strconv.Quote(values[0]))
		} else {
			fmt.Fprintf(&b, "%s:\n", name)
			for _, v := range values {
				fmt.Fprintf(&b, "  - %s\n", strconv.Quote(v))
			}
		}
	}
	return b.Bytes()
}
