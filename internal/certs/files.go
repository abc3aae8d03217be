package certs

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"tandem/internal/platform"
)

// fileMax bounds a PEM file; a bundle of all public authorities has about 200 kB.
const fileMax = 1 << 20

// files is a certificate that another program renews. Reading both files costs less than the
// handshake that asks for them, and sees every kind of change, such as a swapped symbolic link.
type files struct {
	certFile, keyFile string
	log               *slog.Logger

	mu struct {
		sync.Mutex
		certPEM, keyPEM []byte
		cert            *tls.Certificate
		problem         string // why the files' present content is not in use
	}
}

// FromFiles serves a PEM certificate chain and its key. Server.URL prefers the given names.
func FromFiles(certFile, keyFile string, names []string, log *slog.Logger) (*Server, error) {
	if certFile == "" || keyFile == "" {
		return nil, errors.New("--tls-cert and --tls-key: only one is given; allowed: both, or neither")
	}
	f := &files{certFile: certFile, keyFile: keyFile, log: log}
	if err := f.loadLocked(); err != nil {
		return nil, err
	}
	return &Server{files: f, names: names}, nil
}

// ReadPEM reads the blocks of a regular file of bounded size. Opening a pipe would block.
func ReadPEM(name string) ([]byte, error) {
	info, err := os.Stat(name)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() || info.Size() > fileMax {
		return nil, fmt.Errorf("%s is not a regular file of at most 1 MiB", name)
	}
	data, err := platform.ReadFile(name)
	if err != nil {
		return nil, err
	}
	if data, err = normalizePEM(data); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return data, nil
}

func (f *files) loadLocked() error {
	certPEM, err := ReadPEM(f.certFile)
	if err != nil {
		return fmt.Errorf("--tls-cert: %w", err)
	}
	keyPEM, err := ReadPEM(f.keyFile)
	if err != nil {
		return fmt.Errorf("--tls-key: %w", err)
	}
	if f.mu.cert != nil && bytes.Equal(certPEM, f.mu.certPEM) && bytes.Equal(keyPEM, f.mu.keyPEM) {
		return nil
	}
	cert, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return fmt.Errorf("--tls-cert %s, --tls-key %s: %w; allowed: a PEM certificate chain and its unencrypted key", f.certFile, f.keyFile, err)
	}
	if f.mu.cert != nil {
		f.log.Info("reloaded the HTTPS certificate", "file", f.certFile, "expires", cert.Leaf.NotAfter)
	}
	f.mu.certPEM, f.mu.keyPEM, f.mu.cert = certPEM, keyPEM, &cert
	return nil
}

// current returns the last valid pair: during a renewal the two files do not match.
func (f *files) current() *tls.Certificate {
	f.mu.Lock()
	defer f.mu.Unlock()
	problem := ""
	if err := f.loadLocked(); err != nil {
		problem = "the previous HTTPS certificate stays in use: " + err.Error()
	}
	if problem != "" && problem != f.mu.problem {
		f.log.Warn(problem)
	}
	f.mu.problem = problem
	return f.mu.cert
}

// Problems reports files that cannot be loaded, and a certificate that is not valid or is in the
// last tenth of its lifetime, by when automatic renewals have run.
func (s *Server) Problems(now time.Time) (problems []string) {
	if s == nil || s.files == nil {
		return nil
	}
	f := s.files
	leaf := f.current().Leaf
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.mu.problem != "" {
		problems = append(problems, f.mu.problem)
	}
	report := func(what string, at time.Time, remedy string) {
		problems = append(problems, fmt.Sprintf("the HTTPS certificate %s %s %s; %s", f.certFile, what, at.UTC().Format("2006-01-02 15:04 MST"), remedy))
	}
	const renew = "replace the files, and the node reloads them"
	switch {
	case now.Before(leaf.NotBefore):
		report("is not valid before", leaf.NotBefore, "check this machine's clock")
	case now.After(leaf.NotAfter):
		report("expired on", leaf.NotAfter, renew)
	case leaf.NotAfter.Sub(now) < min(leaf.NotAfter.Sub(leaf.NotBefore)/10, 30*24*time.Hour):
		report("expires on", leaf.NotAfter, renew)
	}
	return problems
}
