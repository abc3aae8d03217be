package cli

import (
	"context"
	"time"

	"tandem/node"
)

// signInTimeout keeps a node that does not answer from delaying a command about its service.
const signInTimeout = 5 * time.Second

// serviceAddress is the web UI's address of a running service, or "" if this user cannot read its
// settings or it does not answer. Like a node's banner, it signs a browser in only if it goes to a terminal.
func serviceAddress(ctx context.Context, m serviceManager, toTerminal bool) string {
	stored, err := m.files().storedSettings()
	if err != nil {
		return ""
	}
	c, _, _ := node.LoadConfig(stored) // the service runs with them
	if _, ok := m.(systemd); ok && m.files().system {
		c.DataDir = serviceDataDir
	}
	ctx, cancel := context.WithTimeout(ctx, signInTimeout)
	defer cancel()
	cl := newClient(c)
	address, err := cl.url(ctx)
	if err != nil {
		return ""
	}
	if !toTerminal {
		return address
	}
	var signIn struct{ Token string }
	if err := cl.post(ctx, "/admin/sign-in", map[string]string{"secret": node.RunningSecret(c)}, &signIn); err != nil {
		return address
	}
	return address + "/#owner=" + signIn.Token
}
