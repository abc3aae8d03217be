package certs

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func seedOf(text string) func() [32]byte {
	return func() [32]byte { return sha256.Sum256([]byte(text)) }
}

func write(t *testing.T, name string, data []byte) string {
	t.Helper()
	if err := os.WriteFile(name, data, 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

func export(t *testing.T, s *Server) []byte {
	t.Helper()
	data, err := s.Authority()
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// serve completes handshakes until the test ends, and returns a function that makes one.
func serve(t *testing.T, s *Server) (dial func(caFile string) (*x509.Certificate, error)) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	t.Cleanup(func() { l.Close(); <-done })
	go func() {
		defer close(done)
		for secure := s.Listener(l); ; {
			c, err := secure.Accept()
			if err != nil {
				return
			}
			_ = c.(*tls.Conn).Handshake() // the client reports the result
			c.Close()
		}
	}()
	return func(caFile string) (*x509.Certificate, error) {
		c, err := Dial(t.Context(), &net.Dialer{}, l.Addr().String(), caFile)
		if err != nil {
			return nil, err
		}
		defer c.Close()
		return c.(*tls.Conn).ConnectionState().PeerCertificates[0], nil
	}
}

func TestAuthorityFollowsTheSeed(t *testing.T) {
	var rotations atomic.Int32
	s := Auto(func() [32]byte { return seedOf(fmt.Sprint(rotations.Load()))() }, nil)
	s.SetPeerNames([]string{"other"})
	dial, other := serve(t, s), export(t, Auto(seedOf("0"), []string{"other"}))
	if !bytes.Equal(other, export(t, s)) {
		t.Error("two nodes export different certificates")
	}
	file := write(t, filepath.Join(t.TempDir(), "ca.crt"), other)
	if _, err := dial(file); err != nil {
		t.Fatal(err)
	}
	rotations.Add(1)
	if _, err := dial(file); err == nil || !strings.Contains(err.Error(), "tandem tls export") {
		t.Errorf("with the old authority: %v", err)
	}
	if _, err := dial(write(t, file, export(t, s))); err != nil {
		t.Errorf("with the new authority: %v", err)
	}
	if _, err := dial(write(t, file, []byte("text"))); err == nil || !strings.Contains(err.Error(), "--tls-ca") {
		t.Errorf("without a certificate in the file: %v", err)
	}
}

// Clients have installed the authority, so no release may change its name or key.
func TestAuthorityIsStable(t *testing.T) {
	block, _ := pem.Decode(export(t, Auto(seedOf("0"), nil)))
	root, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	const want = "CN=tandem cluster CA 67050eeb,O=tandem 86b13d711ff0f433"
	if got := fmt.Sprintf("%s %.8x", root.Subject, sha256.Sum256(root.RawSubjectPublicKeyInfo)); got != want {
		t.Errorf("%s; want %s", got, want)
	}
}

func TestIssuedNamesAndRenewal(t *testing.T) {
	a := Auto(seedOf("0"), []string{"box.lan", "10.0.0.9", "büro", "a..b"}).authority
	local, now := netip.MustParseAddr("192.168.1.2"), time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	a.now = func() time.Time { return now }
	const day = 24 * time.Hour
	for _, step := range []time.Duration{0, day, 29 * day, 400 * day, -800 * day} {
		now = now.Add(step)
		c, err := a.certificate(local, "")
		if err != nil {
			t.Fatal(err)
		}
		roots := x509.NewCertPool()
		roots.AddCert(a.mu.root)
		for name, valid := range map[string]bool{"box.lan": true, "10.0.0.9": true, "192.168.1.2": true, "localhost": true, "192.168.1.3": false, "bank.example": false} {
			if _, err := c.Leaf.Verify(x509.VerifyOptions{DNSName: name, Roots: roots, CurrentTime: now.Add(7 * day)}); (err == nil) != valid {
				t.Errorf("after %v, %s: %v", step, name, err)
			}
		}
	}
}

// pair is a self-signed certificate for 100 days and its key.
func pair(t *testing.T, from time.Time, names ...string) (certPEM, keyPEM []byte) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{DNSNames: names, NotBefore: from, NotAfter: from.AddDate(0, 0, 100)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	return EncodePEM(&x509.Certificate{Raw: der}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})
}

func TestFilesAreReloaded(t *testing.T) {
	dir, from, log := t.TempDir(), time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC), slog.New(slog.DiscardHandler)
	cert, key := pair(t, from, "old.example")
	certFile, keyFile := write(t, filepath.Join(dir, "cert"), cert), write(t, filepath.Join(dir, "key"), key)
	for _, bad := range [][2]string{{keyFile, certFile}, {dir, keyFile}, {certFile, filepath.Join(dir, "missing")}} {
		if _, err := FromFiles(bad[0], bad[1], nil, log); err == nil || !strings.Contains(err.Error(), "--tls-") {
			t.Errorf("%v: %v", bad, err)
		}
	}
	s, err := FromFiles(certFile, keyFile, []string{"box", "box.wild.example"}, log)
	if err != nil {
		t.Fatal(err)
	}
	dial := serve(t, s)
	expect := func(day int, name, url, problem string) {
		t.Helper()
		leaf, err := dial("")
		if err != nil {
			t.Fatal(err)
		}
		problems := strings.Join(s.Problems(from.AddDate(0, 0, day)), "\n")
		if got := s.URL("http://:9494"); leaf.DNSNames[0] != name || got != url || (problems == "") != (problem == "") || !strings.Contains(problems, problem) {
			t.Errorf("day %d: %v, %s, %q; want %s, %s, %q", day, leaf.DNSNames, got, problems, name, url, problem)
		}
	}
	for day, problem := range map[int]string{-1: "clock", 89: "", 91: "expires on", 101: "expired on"} {
		expect(day, "old.example", "https://old.example:9494", problem)
	}
	cert, key = pair(t, from, "*.wild.example")
	write(t, certFile, cert)
	expect(1, "old.example", "https://old.example:9494", "stays in use")
	write(t, keyFile, key)
	expect(1, "*.wild.example", "https://box.wild.example:9494", "")
}

func TestOnlyThisMachineIsUnverified(t *testing.T) {
	local := netip.MustParseAddr("192.168.1.2")
	for remote, want := range map[string]bool{"127.0.0.1": true, "::1": true, "192.168.1.2": true, "192.168.1.3": false} {
		if sameMachine(local, netip.MustParseAddr(remote)) != want {
			t.Errorf("%s: want %v", remote, want)
		}
	}
}
