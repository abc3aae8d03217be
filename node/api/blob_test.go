package api

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"
)

// A connection that is closed with unread data is reset, and the client's upload fails before it
// sees the response. net/http lingers for 500 ms; a slow machine only makes that longer.
func TestUploadCanGoOnAfterAnEarlyResponse(t *testing.T) {
	blob := "/api/blobs/sha256:" + strings.Repeat("0", 64)
	for status, c := range map[int]struct {
		path   string
		result error
	}{
		http.StatusCreated:               {path: blob},
		http.StatusBadRequest:            {path: blob, result: BadRequest("digest", "refused")},
		http.StatusRequestEntityTooLarge: {path: "/api/chat"},
	} {
		n := start(t, Config{})
		n.library.putBlob = func(string, io.Reader) error { return c.result }
		conn, err := net.Dial("tcp", strings.TrimPrefix(n.url, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		_ = conn.SetDeadline(time.Now().Add(patience))
		began, failed := time.Now(), make(chan time.Duration)
		go func() {
			_, err := io.WriteString(conn, "POST "+c.path+" HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n")
			for chunk := "8000\r\n" + strings.Repeat("x", 0x8000) + "\r\n"; err == nil; {
				_, err = io.WriteString(conn, chunk)
			}
			failed <- time.Since(began)
		}()
		res, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if after := <-failed; err != nil || res.StatusCode != status || after < 400*time.Millisecond {
			t.Errorf("want %d: %v, %v; the upload failed after %v", status, res, err, after)
		}
		conn.Close()
	}
}
