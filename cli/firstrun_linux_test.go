package cli

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"tandem/node"
	"tandem/node/models/gguf/gguftest"
)

// mockHub serves a tiny model under every GGUF repository.
type mockHub struct {
	*httptest.Server
	downloads atomic.Int32
	release   chan struct{} // downloads wait for it
}

func startHub(t *testing.T) *mockHub {
	t.Helper()
	h, weights := &mockHub{release: make(chan struct{})}, gguftest.Llama().Bytes()
	h.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case !strings.Contains(r.URL.Path, "-GGUF/"):
			http.NotFound(w, r)
		case strings.HasPrefix(r.URL.Path, "/api/"):
			fmt.Fprintf(w, `{"siblings": [{"rfilename": "m-Q4_K_M.gguf", "size": %[1]d}, {"rfilename": "m-MXFP4.gguf", "size": %[1]d}]}`, len(weights))
		default:
			h.downloads.Add(1)
			select {
			case <-h.release:
				w.Write(weights)
			case <-r.Context().Done():
			}
		}
	}))
	t.Cleanup(h.Close)
	return h
}

// session is a node without a model on a pseudo-terminal.
type session struct {
	t             *testing.T
	master, slave *os.File
	lines         *bufio.Scanner
	pid           int // of the node
	client        *client
}

func openPTY(t *testing.T) (master, slave *os.File) {
	t.Helper()
	fd, err := unix.Open("/dev/ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		t.Fatal(err)
	}
	master = os.NewFile(uintptr(fd), "ptmx")
	number, err := unix.IoctlGetInt(fd, unix.TIOCGPTN)
	if err == nil {
		err = unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0)
	}
	if err == nil {
		slave, err = os.OpenFile("/dev/pts/"+strconv.Itoa(number), os.O_RDWR|unix.O_NOCTTY, 0)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { master.Close(); slave.Close() })
	return master, slave
}

// startSession runs a shell command in which "$@" starts the node.
func startSession(t *testing.T, hub *mockHub, command string) *session {
	t.Helper()
	s, home := &session{t: t}, t.TempDir()
	s.master, s.slave = openPTY(t)
	s.lines = bufio.NewScanner(s.master)
	if err := s.master.SetReadDeadline(time.Now().Add(2 * time.Minute)); err != nil {
		t.Fatal(err)
	}
	io.WriteString(s.master, "y\n") // typed before any question, so no answer to it
	cmd := exec.Command("bash", "-c", command, "bash", "sh", "-c", `echo "pid $$"; exec "$@"`, "sh", os.Args[0],
		"--listen", "127.0.0.1:0", "--gossip", "127.0.0.1:0", "--peer", "127.0.0.1:0", "--threads", "1")
	cmd.Env = []string{"TANDEM_TEST_PROGRAM=1", "PATH=" + os.Getenv("PATH"), "HOME=" + home, "NODE_DATA_DIR=" + home + "/data", "HF_ENDPOINT=" + hub.URL,
		"HTTPS_PROXY=" + hub.URL} // which refuses the download of an engine
	cmd.Stdin, cmd.Stdout, cmd.Stderr = s.slave, s.slave, s.slave
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	s.pid, _ = strconv.Atoi(s.expect(`pid (\d+)`))
	t.Cleanup(func() {
		syscall.Kill(s.pid, syscall.SIGKILL)
		cmd.Wait()
	})
	s.client = newClient(node.Config{Listen: s.expect(`web UI +http://([^/\s]+)`), DataDir: home})
	return s
}

// expect reads lines until one matches, and returns the pattern's last group.
func (s *session) expect(pattern string) string {
	s.t.Helper()
	for re := regexp.MustCompile(pattern); s.lines.Scan(); {
		s.t.Log(s.lines.Text())
		if regexp.MustCompile(`level=INFO|"level"|NODE_SECRET`).MatchString(s.lines.Text()) {
			s.t.Error("the terminal shows the log or the secret")
		}
		if match := re.FindStringSubmatch(s.lines.Text()); match != nil {
			return match[len(match)-1]
		}
	}
	s.t.Fatalf("no line matches %q: %v", pattern, s.lines.Err())
	return ""
}

// answeredBy asks the default model, and returns its name.
func (s *session) answeredBy() string {
	s.t.Helper()
	var response struct{ Model string }
	request := map[string]any{"max_tokens": 1, "messages": []chatMessage{{"user", "hi"}}}
	if err := s.client.post(s.t.Context(), "/v1/chat/completions", request, &response); err != nil {
		s.t.Fatal(err)
	}
	return response.Model
}

func TestTheBannerComesBeforeADownload(t *testing.T) {
	t.Parallel()
	hub := startHub(t)
	s := startSession(t, hub, `exec "$@" --model hf.co/org/m-GGUF:Q4_K_M`) // it has read the banner
	close(hub.release)
	s.expect(`ready +hf.co/org/m-GGUF`)
}

func TestFirstRunOffer(t *testing.T) {
	t.Parallel()
	hub := startHub(t)
	s := startSession(t, hub, `exec "$@" --engine embedded --threads 6`)
	s.expect(`(?:best|slow) fit +hf\.co/`)
	ref := s.expect(`smaller +(hf\.co/\S+)`)
	s.expect(`GiB download`)
	s.expect(`Press y`)
	if name := s.answeredBy(); name != "tandem-tiny" || hub.downloads.Load() != 0 {
		t.Fatalf("before the key: %s answers, %d downloads", name, hub.downloads.Load())
	}
	io.WriteString(s.master, "s")
	s.expect(`pulling +the small model`)
	if name := s.answeredBy(); name != "tandem-tiny" {
		t.Errorf("during the download, %s answers", name)
	}
	if mode, err := unix.IoctlGetTermios(int(s.slave.Fd()), unix.TCGETS); err != nil || mode.Lflag&unix.ECHO == 0 {
		t.Errorf("the terminal was not restored: %v", err)
	}
	close(hub.release)
	if shown, name := s.expect(`default +(\S+)`), s.answeredBy(); shown != ref || name != ref {
		t.Errorf("afterwards %s answers and %s is shown, want %s", name, shown, ref)
	}
	var again node.FirstRun
	if err := s.client.get(t.Context(), "/admin/recommend/offer", &again); err != nil || again.Offer != nil {
		t.Errorf("a second offer: %+v, %v", again.Offer, err)
	}
}

func TestFirstRunOfferEndsWhenAModelIsChosenElsewhere(t *testing.T) {
	t.Parallel()
	const ref = "hf.co/org/m-GGUF:Q4_K_M"
	hub := startHub(t)
	close(hub.release)
	s := startSession(t, hub, `exec "$@"`)
	s.expect(`Press y`)
	if err := s.client.post(t.Context(), "/api/pull", map[string]any{"model": ref, "stream": false}, &struct{}{}); err != nil {
		t.Fatal(err)
	}
	if shown := s.expect(`default +(\S+)`); shown != ref {
		t.Errorf("the default is %s, want %s", shown, ref)
	}
	s.expect(`no key to press`)
	if mode, err := unix.IoctlGetTermios(int(s.slave.Fd()), unix.TCGETS); err != nil || mode.Lflag&unix.ECHO == 0 {
		t.Errorf("the terminal still waits for a key: %v", err)
	}
}

func TestFirstRunOffersAnotherModelIfTheEngineCannotBeHad(t *testing.T) {
	t.Parallel()
	hub := startHub(t)
	close(hub.release)
	s := startSession(t, hub, `exec "$@"`)
	s.expect(`download plus the llama.cpp engine`)
	s.expect(`Press y`)
	io.WriteString(s.master, "y")
	s.expect(`not pulled .*the engine`)
	ref := s.expect(`(?:best|slow) fit +(hf\.co/\S+)`)
	s.expect(`Press y`)
	io.WriteString(s.master, "y")
	if shown := s.expect(`default +(\S+)`); shown != ref {
		t.Errorf("the default is %s, want %s", shown, ref)
	}
}

func TestFirstRunOfferNamesAnUnreachableHub(t *testing.T) {
	t.Parallel()
	for _, offline := range []bool{false, true} {
		hub := startHub(t)
		if offline {
			hub.Close()
		}
		s := startSession(t, hub, `exec "$@"`)
		s.expect(`(?:best|slow) fit`)
		var first node.FirstRun
		if err := s.client.get(t.Context(), "/admin/recommend/offer", &first); err != nil {
			t.Fatal(err)
		}
		if strings.Contains(first.Offer.Summary, "Go online first: 127.0.0.1") != offline {
			t.Errorf("offline: %v, and the offer says %q", offline, first.Offer.Summary)
		}
	}
}

func TestFirstRunDownloadsNothingUnasked(t *testing.T) {
	t.Parallel()
	for name, command := range map[string]string{"declined": `exec "$@"`, "no terminal": `echo y | "$@"`, "background": `set -m; "$@" & wait`} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			hub := startHub(t)
			s := startSession(t, hub, command)
			if name == "declined" {
				s.expect(`Press y`)
				io.WriteString(s.master, "\n")
			}
			if line := s.expect(`Press y|  tandem pull hf\.co/`); line == "Press y" {
				t.Error("it waits for a key")
			}
			if name := s.answeredBy(); name != "tandem-tiny" || hub.downloads.Load() != 0 {
				t.Errorf("%s answers, %d downloads", name, hub.downloads.Load())
			}
		})
	}
}

func TestPullSaysWhetherItFits(t *testing.T) {
	hub := startHub(t)
	close(hub.release)
	t.Setenv("HF_ENDPOINT", hub.URL)
	file := t.TempDir() + "/own.gguf"
	if err := gguftest.Llama().WriteFile(file); err != nil {
		t.Fatal(err)
	}
	_, running := startNode(t, nil)
	for _, tt := range []struct {
		env  []string
		ref  string
		says string
	}{
		{nil, "hf.co/org/a-GGUF", "It fits: "},
		{nil, file, "It fits: "},
		{running, "hf.co/org/a-GGUF", "It fits: "},
		{[]string{"NODE_MEMORY_LIMIT=64MiB", "NODE_CTX=1000000"}, "hf.co/org/a-GGUF", "It does not fit: "},
	} {
		if code, _, errs := run(t, tt.env, "pull", tt.ref); code != 0 || !strings.Contains(errs, tt.says) {
			t.Errorf("%v, %s: status %d, %q", tt.env, tt.ref, code, errs)
		}
	}
}
