package certs

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"
)

const handshakeTimeout = 10 * time.Second

// Dial connects to a node over TLS. With a caFile it trusts only the certificates in that file.
// Otherwise it trusts the system's, and does not verify a node on this machine: that connection
// crosses no network, and the node's certificate is often for a public name instead of loopback.
func Dial(ctx context.Context, dialer *net.Dialer, addr, caFile string) (net.Conn, error) {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	config := &tls.Config{ServerName: host}
	if caFile != "" {
		data, err := ReadPEM(caFile)
		if err != nil {
			return nil, fmt.Errorf("--tls-ca: %w", err)
		}
		if config.RootCAs = x509.NewCertPool(); !config.RootCAs.AppendCertsFromPEM(data) {
			return nil, fmt.Errorf("--tls-ca: %s holds no PEM certificate; `tandem tls export` prints the cluster's", caFile)
		}
	}
	raw, err := dialer.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	config.InsecureSkipVerify = caFile == "" && sameMachine(addressOf(raw.LocalAddr()), addressOf(raw.RemoteAddr()))
	conn := tls.Client(raw, config)
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = raw.Close()
		return nil, withRemedy(err)
	}
	return conn, nil
}

func sameMachine(local, remote netip.Addr) bool {
	return remote.IsLoopback() || remote.IsValid() && remote == local
}

func withRemedy(err error) error {
	var invalid x509.CertificateInvalidError
	switch {
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return fmt.Errorf("%w; pass the authority's certificate with --tls-ca. For --tls auto, `tandem tls export` on the node's machine prints it; it changes with the cluster secret", err)
	case errors.As(err, &invalid) && invalid.Reason == x509.CANotAuthorizedForThisName:
		return fmt.Errorf("%w; with --tls auto, add this name to the node's --allow-host if it is not there, and run `tandem tls export` again", err)
	case errors.As(err, new(x509.HostnameError)):
		return fmt.Errorf("%w; use a name of the certificate in --listen, or with --tls auto add this one to the node's --allow-host", err)
	case errors.As(err, new(tls.RecordHeaderError)):
		return fmt.Errorf("%w; the node does not serve HTTPS: restart it with --tls auto, or omit the TLS settings here", err)
	}
	return err
}
