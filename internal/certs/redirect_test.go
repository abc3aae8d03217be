package certs

import (
	"bufio"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestBrowsersAreRedirectedToHTTPS(t *testing.T) {
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.Listener, server.Config.ErrorLog = Auto(seedOf("0"), nil).Listener(server.Listener), log.New(io.Discard, "", 0)
	server.Start()
	defer server.Close()
	const page = "\r\nAccept: text/html,*/*"
	for request, want := range map[string]string{
		"GET /ui/?a=b%20c HTTP/1.1\r\nHost: desk:9494" + page:     "307 https://desk:9494/ui/?a=b%20c",
		"GET / HTTP/1.1\r\nHost: [fd00::1]" + page:                "307 https://[fd00::1]:80/",
		"GET //else.example HTTP/1.1\r\nHost: desk:1" + page:      "307 https://desk:1//else.example",
		"GET / HTTP/1.1\r\nHost: desk@else.example" + page:        "400 ",
		"GET /healthz HTTP/1.1\r\nHost: desk:9494\r\nAccept: */*": "400 ",
		"POST / HTTP/1.1\r\nHost: desk:9494" + page:               "400 ",
	} {
		c, err := net.Dial("tcp", server.Listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		fmt.Fprint(c, request+"\r\n\r\n")
		r, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil {
			t.Fatalf("%q: %v", request, err)
		}
		if got := fmt.Sprint(r.StatusCode, " ", r.Header.Get("Location")); got != want {
			t.Errorf("%q: %s; want %s", request, got, want)
		}
		c.Close()
	}
}

func FuzzRedirectTarget(f *testing.F) {
	f.Add("GET /?a HTTP/1.1\r\nHost: desk\r\nAccept: text/html\r\n\r\n")
	f.Fuzz(func(t *testing.T, request string) {
		if target := redirectTarget(strings.NewReader(request)); strings.ContainsAny(target, "\r\n") || target != "" && !strings.HasPrefix(target, "https://") {
			t.Errorf("%q", target)
		}
	})
}
