package identity

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"tandem/cluster/member"
)

// Why the other side of a connection is not accepted.
var (
	ErrWrongSecret = errors.New("another cluster secret")
	ErrClock       = errors.New("clocks too far apart")
	ErrWrongNode   = errors.New("another node")
)

// refusal is a sentence for people with one of the errors above for programs.
type refusal struct {
	text string
	kind error
}

func (r *refusal) Error() string { return r.text }
func (r *refusal) Unwrap() error { return r.kind }

// serverNameTail ends the server name, in which a client lists the ids of the secrets
// that it knows.
const serverNameTail = ".tandem"

// ServerTLS is for the side that accepts: TLS 1.3, and a certificate of this cluster
// from the other side. The protocol (ALPN) is set by the caller on a clone. It knows the
// secrets of this moment: who listens for long takes a new one for each connection.
func (i *Identity) ServerTLS() *tls.Config {
	secrets := i.known()
	authorities := x509.NewCertPool()
	for _, k := range secrets {
		authorities.AddCert(k.ca.cert)
	}
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		ClientAuth:             tls.RequireAnyClientCert, // checked by VerifyConnection, which says why
		ClientCAs:              authorities,              // tells clients which secrets are known
		SessionTicketsDisabled: true,
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			return i.certificate(secrets.knownTo(hello.ServerName))
		},
		VerifyConnection: func(s tls.ConnectionState) error {
			_, err := i.verify(secrets, s)
			return err
		},
	}
}

// ClientTLS is for the side that dials. With an id, only that node is accepted; ""
// accepts any member.
func (i *Identity) ClientTLS(want member.ID) *tls.Config {
	secrets := i.known()
	labels := make([]string, len(secrets))
	for n, k := range secrets {
		labels[n] = k.id.String()
	}
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		ServerName:             strings.Join(labels, ".") + serverNameTail,
		SessionTicketsDisabled: true,
		// Names are not what is checked: VerifyConnection pins the authority and the id.
		InsecureSkipVerify: true,
		GetClientCertificate: func(r *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			for _, k := range secrets {
				if k.ca.among(r.AcceptableCAs) {
					return i.certificate(k)
				}
			}
			return i.certificate(secrets[0])
		},
		VerifyConnection: func(s tls.ConnectionState) error {
			id, err := i.verify(secrets, s)
			if err != nil {
				return err
			}
			if want != "" && id != want {
				return &refusal{fmt.Sprintf("the node there is %s, not %s: it has moved, or two addresses are mixed up", id.Short(), want.Short()), ErrWrongNode}
			}
			return nil
		},
	}
}

// PeerID is the id of the other side of an established connection.
func PeerID(s tls.ConnectionState) (member.ID, error) {
	if len(s.PeerCertificates) == 0 {
		return "", errors.New("the other side showed no certificate")
	}
	return nodeID(s.PeerCertificates[0])
}

// knownTo is the first of the secrets that a client says it knows. Where there is none,
// the client is shown the certificate in use and finds out by itself.
func (r ring) knownTo(serverName string) *keys {
	labels := strings.Split(strings.TrimSuffix(serverName, serverNameTail), ".")
	for _, k := range r {
		if slices.Contains(labels, k.id.String()) {
			return k
		}
	}
	return r[0]
}

// verify checks the certificate of the other side and returns the id in it.
func (i *Identity) verify(secrets ring, s tls.ConnectionState) (member.ID, error) {
	id, err := PeerID(s)
	if err != nil {
		return "", err
	}
	cert, now := s.PeerCertificates[0], i.now()
	if !slices.ContainsFunc(secrets, func(k *keys) bool { return i.Accepts(id, k.id) && cert.CheckSignatureFrom(k.ca.cert) == nil }) {
		return "", &refusal{fmt.Sprintf("the certificate of the other side (%s) was made with another cluster secret than the one of this node (key %s): start both with the same secret, which must be the cluster's newest", id.Short(), secrets[0].id), ErrWrongSecret}
	}
	if now.Before(cert.NotBefore) || now.After(cert.NotAfter) {
		return "", &refusal{fmt.Sprintf("the clock of %s is too far from this node's (its certificate is valid from %s to %s, local time is %s): synchronize both clocks with NTP",
			id.Short(), cert.NotBefore.Format(time.RFC3339), cert.NotAfter.Format(time.RFC3339), now.UTC().Format(time.RFC3339)), ErrClock}
	}
	return id, i.usable(secrets, cert)
}

// usable checks that a certificate may be used for what it was shown for, by the rules
// of package x509; signature and time have been checked before, for their sentences.
func (i *Identity) usable(secrets ring, cert *x509.Certificate) error {
	roots := x509.NewCertPool()
	for _, k := range secrets {
		roots.AddCert(k.ca.cert)
	}
	_, err := cert.Verify(x509.VerifyOptions{
		Roots:       roots,
		CurrentTime: i.now(),
		KeyUsages:   []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	})
	if err != nil {
		return fmt.Errorf("the certificate of the other side cannot be used: %w", err)
	}
	return nil
}
