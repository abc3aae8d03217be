package api

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"testing"
)

// httpChunks posts a body and returns the chunks of the response, which net/http would join.
func httpChunks(t *testing.T, n *testNode, path, body string) (chunks []string) {
	t.Helper()
	conn, err := net.Dial("tcp", strings.TrimPrefix(n.url, "http://"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s", path, len(body), body)
	response, err := io.ReadAll(conn)
	if err != nil {
		t.Fatal(err)
	}
	_, rest, _ := strings.Cut(string(response), "\r\n\r\n")
	for {
		digits, data, _ := strings.Cut(rest, "\r\n")
		size, err := strconv.ParseInt(digits, 16, 32)
		if err != nil {
			t.Fatalf("the response is not chunked: %.300s", response)
		}
		if size == 0 {
			return chunks
		}
		chunks = append(chunks, data[:size])
		rest = data[size+2:]
	}
}

func TestEachChunkOfAnOllamaStreamIsOneObject(t *testing.T) {
	n := start(t, Config{})
	pieces := append(strings.Split(strings.Repeat("a\n", 50), ""), strings.Repeat("longer than a buffer ", 500))
	n.generator.generate = func(_ context.Context, r *Request, out Sink) (Result, error) { return say(r, out, pieces...) }
	for path, body := range map[string]string{"/api/chat": chatBody(""), "/api/generate": `{"model":"m","prompt":"hi"}`} {
		text := ""
		for _, chunk := range httpChunks(t, n, path, body) {
			var line struct {
				Response string
				Message  struct{ Content string }
			}
			if err := json.Unmarshal([]byte(chunk), &line); err != nil {
				t.Fatalf("%s: %v in the chunk %.300q", path, err, chunk)
			}
			text += line.Response + line.Message.Content
		}
		if text != strings.Join(pieces, "") {
			t.Errorf("%s: got %.300q", path, text)
		}
	}
}
