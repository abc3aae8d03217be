//go:build unix

package platform

func readFirewall() (*Firewall, error) { return nil, nil }
