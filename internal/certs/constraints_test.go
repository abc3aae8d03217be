package certs

import (
	"crypto/tls"
	"crypto/x509"
	"net/netip"
	"testing"
	"time"
)

func trusts(t *testing.T, exported []byte, c *tls.Certificate, name string) error {
	t.Helper()
	roots, sent := x509.NewCertPool(), x509.NewCertPool()
	roots.AppendCertsFromPEM(exported)
	root, err := x509.ParseCertificate(c.Certificate[1])
	if err != nil {
		t.Fatal(err)
	}
	sent.AddCert(root)
	_, err = c.Leaf.Verify(x509.VerifyOptions{DNSName: name, Roots: roots, Intermediates: sent})
	return err
}

// Whoever has the cluster secret can sign anything; a client accepts only what the constraints permit.
func TestAuthorityVouchesOnlyForTheCluster(t *testing.T) {
	desk := Auto(seedOf("0"), []string{"desk", "dev", "ai.example", "203.0.113.7", "42", "-odd"})
	desk.SetPeerNames([]string{"attic"})
	exported := export(t, desk)
	for name, want := range map[string]bool{
		"desk": true, "attic": true, "dev": true, "ai.example": true, "203.0.113.7": true, "later.local": true, "192.168.7.7": true, "100.64.0.1": true, "fd00::1": true,
		"bank.example.com": false, "example": false, "bank.dev": false, "8.8.8.8": false, "203.0.113.8": false, "2001:db8::1": false, "cellar": false,
	} {
		c, err := Auto(seedOf("0"), []string{name}).authority.certificate(netip.MustParseAddr("10.0.0.1"), name)
		if err != nil {
			t.Fatal(err)
		}
		if err := trusts(t, exported, c, name); (err == nil) != want {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestInstalledCopiesCoverLaterNodes(t *testing.T) {
	first := Auto(seedOf("0"), []string{"desk"})
	constrained := export(t, first)
	a := first.authority
	template := *a.mu.root
	template.PermittedDNSDomains, template.PermittedIPRanges, template.NotBefore = nil, nil, time.Unix(0, 0)
	der, err := x509.CreateCertificate(nil, &template, &template, a.mu.key.Public(), a.mu.key)
	if err != nil {
		t.Fatal(err)
	}
	unconstrained := EncodePEM(&x509.Certificate{Raw: der})
	later := Auto(seedOf("0"), []string{"attic", "attic.local", "ai.example"}).authority
	for _, tt := range []struct {
		local, name   string
		byConstrained bool
	}{
		{"192.168.1.11", "192.168.1.11", true}, {"192.168.1.11", "attic.local", true}, {"2001:db8::1", "attic.local", true}, {"127.0.0.1", "localhost", true},
		{"192.168.1.11", "attic", false}, {"192.168.1.11", "ai.example", false}, {"2001:db8::1", "2001:db8::1", false},
	} {
		c, err := later.certificate(netip.MustParseAddr(tt.local), tt.name)
		if err != nil {
			t.Fatal(err)
		}
		if old, now := trusts(t, unconstrained, c, tt.name), trusts(t, constrained, c, tt.name); old != nil || (now == nil) != tt.byConstrained {
			t.Errorf("%+v: with the copy of 0.3.0: %v; with a constrained one: %v", tt, old, now)
		}
	}
}
