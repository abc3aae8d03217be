//go:build unix

package firewall

func readFirewall() (*Config, error) { return nil, nil }
