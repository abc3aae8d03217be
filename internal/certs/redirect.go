package certs

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
)

// plainRequestMax bounds the head of a plain HTTP request to an HTTPS port.
const plainRequestMax = 32 << 10

var errRedirected = errors.New("a browser was redirected to HTTPS")

// redirectListener goes below TLS. It sends browsers that speak plain HTTP to the same address over
// HTTPS. Programs still get the 400 of net/http: following a redirect would hide from their owner
// that each request, with its key, first crosses the network in the clear.
type redirectListener struct{ net.Listener }

// Accept implements net.Listener.
func (l redirectListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &redirectConn{Conn: c}, nil
}

// redirectConn looks at a connection in its first Read, which is within the handshake's deadline.
type redirectConn struct {
	net.Conn
	reader io.Reader // nil before that
}

// Read implements net.Conn.
func (c *redirectConn) Read(p []byte) (int, error) {
	if c.reader != nil {
		return c.reader.Read(p)
	}
	n, err := c.Conn.Read(p)
	if n == 0 {
		return 0, err
	}
	if p[0] != 'G' { // neither GET nor, with that, a page
		c.reader = c.Conn
		return n, err
	}
	var seen bytes.Buffer
	head := io.LimitReader(io.TeeReader(io.MultiReader(bytes.NewReader(p[:n]), c.Conn), &seen), max(plainRequestMax, int64(n)))
	if target := redirectTarget(head); target != "" {
		// Temporary, because browsers would remember a permanent one after HTTPS is turned off.
		_, err := fmt.Fprintf(c.Conn, "HTTP/1.1 307 Temporary Redirect\r\nLocation: %s\r\nContent-Length: 0\r\nConnection: close\r\n\r\n", target)
		return 0, errors.Join(errRedirected, err, c.Close())
	}
	c.reader = io.MultiReader(&seen, c.Conn)
	return c.reader.Read(p)
}

// redirectTarget is the HTTPS address of a request for a page; "" for anything else.
func redirectTarget(head io.Reader) string {
	r, err := http.ReadRequest(bufio.NewReader(head))
	if err != nil || r.Method != http.MethodGet || !strings.Contains(r.Header.Get("Accept"), "text/html") {
		return ""
	}
	target, err := url.Parse("https://" + r.Host)
	if err != nil || target.Host != r.Host || target.Hostname() == "" {
		return ""
	}
	if target.Port() == "" {
		target.Host = net.JoinHostPort(target.Hostname(), "80")
	}
	target.Path, target.RawPath, target.RawQuery = r.URL.Path, r.URL.RawPath, r.URL.RawQuery
	return target.String()
}
