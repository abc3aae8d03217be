package platform

// Firewall is the configuration of Windows Defender Firewall, as its registry keys hold it.
// Their format, [MS-GPFAS], does not depend on the display language.
type Firewall struct {
	Local, GroupPolicy FirewallStore
	// Active lists the profiles of the connected networks: Domain, Private or Public. It is
	// empty if they are unknown.
	Active []string
}

// FirewallStore is one source of settings and rules.
type FirewallStore struct {
	Settings map[string]uint64 // by profile and name, such as Public/EnableFirewall
	Rules    map[string]string // by name, such as v2.30|Action=Allow|Dir=In|..., with variables expanded
}

// ReadFirewall needs no elevation. It returns nil on other systems.
func ReadFirewall() (*Firewall, error) { return readFirewall() }
