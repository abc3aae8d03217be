package cli

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"tandem/atomicfile"
	"tandem/internal/certs"
	"tandem/node"
)

func (a *app) tlsCommand() *cobra.Command {
	var asJSON bool
	export := &cobra.Command{Use: "export", Short: "Print the certificate that clients of --tls auto must trust", Args: noArgs,
		Long: "Run it on the machine of a running node. The certificate serves for all nodes and holds no secret. It is valid only for private addresses and the cluster's present names, and changes when the cluster secret does.",
		RunE: a.adminRun(&asJSON, func(ctx context.Context, c *client, _ []string) (any, func(io.Writer) error, error) {
			resp, err := c.do(ctx, http.MethodGet, "/tls/ca.crt", nil)
			if err != nil {
				return nil, nil, err
			}
			defer resp.Body.Close()
			pem, err := io.ReadAll(io.LimitReader(resp.Body, lineLimit))
			return map[string]string{"certificate": string(pem)}, func(w io.Writer) error { _, err := w.Write(pem); return err }, err
		})}
	cmd := &cobra.Command{Use: "tls", Short: "Export the cluster's certificate authority", Args: noArgs, RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() }}
	cmd.AddCommand(jsonFlag(export, &asJSON))
	return cmd
}

// withoutTLS is the configuration for a node on loopback that lives for one command.
func withoutTLS(c node.Config) node.Config {
	c.TLS, c.TLSCert, c.TLSKey, c.TLSCA = "off", "", "", ""
	return c
}

// url returns the node's base URL. If no setting says whether the node serves HTTPS, a request
// without the key finds out: an HTTPS port answers plain HTTP with a 400 that says so.
func (c *client) url(ctx context.Context) (string, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.probe {
		return c.base, nil
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, c.base+"/healthz", nil)
	if err != nil {
		return "", err
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return "", orNoNode(err, c.base)
	}
	defer resp.Body.Close()
	body, _ := io.ReadAll(io.LimitReader(resp.Body, 4<<10)) // the refusal ends with its connection, which may be reset
	if c.probe = false; resp.StatusCode == http.StatusBadRequest && bytes.Contains(body, []byte("HTTPS")) {
		c.base = "https" + strings.TrimPrefix(c.base, "http")
	}
	return c.base, nil
}

// agentURL returns a base URL that an agent, which verifies every certificate, accepts. If the
// system's authorities are not enough, it saves the missing one and adds it to the agent's settings.
func (a *app) agentURL(ctx context.Context, c node.Config, cl *client, ag *agent) (string, error) {
	if base, err := cl.url(ctx); err != nil || strings.HasPrefix(base, "http:") {
		return base, err
	}
	resp, err := cl.do(ctx, http.MethodHead, "/healthz", nil)
	if err != nil {
		return "", err
	}
	resp.Body.Close()
	if resp.TLS == nil {
		return "", fmt.Errorf("%s redirects to plain HTTP; name the node itself with --listen", cl.base)
	}
	chain := resp.TLS.PeerCertificates
	base := certs.URLFor(chain[0], cl.base, c.AllowHosts...)
	if c.TLSCA != "" {
		chain = resp.TLS.VerifiedChains[0]
	}
	root := chain[len(chain)-1]
	if c.TLSCA == "" && (len(resp.TLS.VerifiedChains) > 0 || !bytes.Equal(root.RawIssuer, root.RawSubject)) {
		return base, nil
	}
	file, err := filepath.Abs(filepath.Join(c.DataDir, ag.Program+"-ca.crt"))
	if err != nil {
		return "", err
	}
	bundle := certs.EncodePEM(root)
	if own := lookup(a.env.Environ, ag.CAVariable); own != "" && own != file {
		more, err := certs.ReadPEM(own)
		if err != nil {
			return "", fmt.Errorf("%s: %w", ag.CAVariable, err)
		}
		bundle = append(bundle, more...)
	}
	if err := node.CheckDataDir(c.DataDir); err != nil {
		return "", err
	}
	if err = os.MkdirAll(c.DataDir, 0o700); err == nil {
		err = atomicfile.Write(file, bundle, 0o600)
	}
	if err != nil {
		return "", fmt.Errorf("cannot save the node's certificate authority for %s; choose a writable --data-dir: %w", ag.Title, err)
	}
	ag.Env = append(ag.Env, ag.CAVariable+"="+file)
	return base, nil
}
