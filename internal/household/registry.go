package household

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"net"
	"net/http"
	"sync"
	"testing"
	"time"

	"tandem/internal/sockets"
	"tandem/internal/sockets/memnet"
)

// registry stands in for Ollama's registry: a manifest for each name, and blobs by digest.
type registry struct {
	host   *memnet.Host
	addr   string
	server *http.Server
	served chan struct{}

	mu        sync.Mutex
	latest    map[string]string // digests by name
	blobs     map[string][]byte
	downloads int // requests for blobs
}

func newRegistry(t *testing.T, host *memnet.Host) *registry {
	listener, err := sockets.Listen(host.NewProcess(), ":443")
	if err != nil {
		t.Fatal(err)
	}
	r := &registry{host: host, addr: listener.Addr().String(), served: make(chan struct{}), latest: map[string]string{}, blobs: map[string][]byte{}}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v2/library/{name}/manifests/latest", r.serveManifest)
	mux.HandleFunc("GET /v2/library/{name}/blobs/{digest}", r.serveBlob)
	r.server = &http.Server{Handler: mux}
	go func() {
		defer close(r.served)
		_ = r.server.Serve(listener) // until close
	}()
	return r
}

func (r *registry) publish(name string, file []byte) {
	digest := fmt.Sprintf("sha256:%x", sha256.Sum256(file))
	r.mu.Lock()
	defer r.mu.Unlock()
	r.latest[name], r.blobs[digest] = digest, file
}

func (r *registry) serveManifest(w http.ResponseWriter, req *http.Request) {
	r.mu.Lock()
	digest := r.latest[req.PathValue("name")]
	size := len(r.blobs[digest])
	r.mu.Unlock()
	if digest == "" {
		http.NotFound(w, req)
		return
	}
	fmt.Fprintf(w, `{"schemaVersion":2,"layers":[{"mediaType":"application/vnd.ollama.image.model","digest":%q,"size":%d}]}`, digest, size)
}

func (r *registry) serveBlob(w http.ResponseWriter, req *http.Request) {
	r.mu.Lock()
	file := r.blobs[req.PathValue("digest")]
	r.downloads++
	r.mu.Unlock()
	if file == nil {
		http.NotFound(w, req)
		return
	}
	http.ServeContent(w, req, "", time.Time{}, bytes.NewReader(file))
}

// transport leads all downloads of a process to the registry, without TLS.
func (r *registry) transport(from *memnet.Process) http.RoundTripper {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return from.DialTCP(ctx, &net.Dialer{Timeout: 10 * time.Second}, r.addr)
	}
	return &http.Transport{DialContext: dial, DialTLSContext: dial, DisableKeepAlives: true, ResponseHeaderTimeout: 30 * time.Second}
}

func (r *registry) close() {
	_ = r.server.Close() // an in-memory listener closes without error
	<-r.served
}
