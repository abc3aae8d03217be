// Package firewall reads the rules of Windows Defender Firewall.
package firewall

// Config is the configuration of Windows Defender Firewall, as its registry keys hold it.
// Their format, [MS-GPFAS], does not depend on the display language.
type Config struct {
	Local, GroupPolicy Store
	// Active lists the profiles of the connected networks: Domain, Private or Public. It is
	// empty if they are unknown.
	Active []string
}

// Store is one source of settings and rules.
type Store struct {
	Settings map[string]uint64 // by profile and name, such as Public/EnableFirewall
	Rules    map[string]string // by name, such as v2.30|Action=Allow|Dir=In|..., with variables expanded
}

// Read needs no elevation. It returns nil on other systems.
func Read() (*Config, error) { return readFirewall() }
