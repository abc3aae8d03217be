package cli

import (
	"fmt"
	"os"
	"os/user"
	"strings"
)

// modelsDropIn opens the system service's sandbox for --models-dir. It is apart from the unit, which
// may be the Debian package's.
const modelsDropIn = "/etc/systemd/system/" + unitName + ".d/models-dir.conf"

// modelsDirOf is "" if the settings have no --models-dir.
func modelsDirOf(given map[string][]string) string {
	if values := given["models-dir"]; len(values) > 0 {
		return values[len(values)-1]
	}
	return ""
}

// checkModelsDir refuses a directory that the system service's sandbox cannot open.
func checkModelsDir(dir string) error {
	for _, hidden := range []string{"/home/", "/root/", "/run/user/", "/tmp/", "/var/tmp/"} {
		if strings.HasPrefix(dir+"/", hidden) {
			return fmt.Errorf("--models-dir: %q: the system service cannot access %s; use a place such as /mnt or /srv, or --user", dir, hidden)
		}
	}
	if dir != "" && (!strings.HasPrefix(dir, "/") || strings.ContainsAny(dir, "\n\"\\%")) {
		return fmt.Errorf(`--models-dir: %q; allowed for the system service: an absolute path without ", \ and %%`, dir)
	}
	return nil
}

// writablePath is the unit's line for a directory. With the "-", the service also starts without its disk.
func writablePath(dir string) string { return `ReadWritePaths="-` + dir + `"` }

func modelsDropInText(dir string) string {
	return "# " + generatedMark + "\n[Service]\n" + writablePath(dir) + "\n"
}

// storedModelsDir is the --models-dir in the service's settings.
func (s systemd) storedModelsDir() (string, error) {
	stored, err := s.storedSettings()
	if err != nil {
		return "", err
	}
	dir := modelsDirOf(stored.Given())
	return dir, checkModelsDir(dir)
}

// allowModelsDir makes the drop-in at a path follow the stored settings.
func (s systemd) allowModelsDir(dropIn string) error {
	dir, err := s.storedModelsDir()
	if err != nil {
		return err
	}
	if dir == "" {
		return removeGenerated(dropIn)
	}
	return writeWithDir(dropIn, []byte(modelsDropInText(dir)), 0o644)
}

// giveEmptyModelsDir makes the service's account the owner of a new --models-dir. One that has
// content stays as it is.
func (s systemd) giveEmptyModelsDir() error {
	dir, err := s.storedModelsDir()
	if err != nil {
		return err
	}
	if entries, err := os.ReadDir(dir); err != nil || len(entries) > 0 {
		return nil
	}
	account, err := user.Lookup(serviceUser)
	if err != nil {
		return err
	}
	return give(dir+"/.", account) // the directory, not a link to it
}
