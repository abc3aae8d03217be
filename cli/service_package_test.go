package cli

import (
	"os"
	"regexp"
	"testing"
)

func TestPackagedUnitIsTheInstalledOne(t *testing.T) {
	s := systemd{&service{system: true, executable: "/usr/bin/tandem", config: machineService.config}}
	packaged, err := os.ReadFile("../ship/tandem.service")
	if err != nil {
		t.Fatal(err)
	}
	// The groups depend on the machine; the package creates them.
	varying := regexp.MustCompile(`(?m)^(#|SupplementaryGroups=).*\n`)
	if want := varying.ReplaceAllString(s.text(), ""); varying.ReplaceAllString(string(packaged), "") != want {
		t.Errorf("ship/tandem.service differs from the unit of `tandem service install`:\n%s", want)
	}
}
