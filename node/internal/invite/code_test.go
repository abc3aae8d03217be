package invite

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"log/slog"
	"strings"
	"sync"
	"testing"
)

const testCode = "7KQ2MX9D4TB0WHE5RZ1NC3VA6F"

func TestCodeForgivesTyping(t *testing.T) {
	for typed, fault := range map[string]string{
		grouped(testCode):                      "",
		" 7kq2m x9d4t bowhe 5rzln c3ua6f\r\n":  "",
		"\ufeff7KQ2M–X9D4T–BOWHE–5RZIN–C3VA6F": "",
		testCode[1:]:   "has 25",
		testCode + "A": "has 27",
		"":             "has 0",
		"192.168.1.11": `contains '.'`,
	} {
		code, err := parseCode(typed)
		if fault == "" && code != testCode || fault != "" && (err == nil || !strings.Contains(err.Error(), fault)) {
			t.Errorf("%q: got %q, %v; want the fault %q", typed, code, err, fault)
		}
	}
}

func FuzzParseCode(f *testing.F) {
	f.Add(grouped(testCode))
	f.Add(codeAlphabet[len(codeAlphabet)-codeLength:])
	f.Fuzz(func(t *testing.T, typed string) {
		code, err := parseCode(typed)
		if err != nil {
			return
		}
		if again, err := parseCode(grouped(code)); again != code {
			t.Errorf("%q is read again as %q, %v", code, again, err)
		}
	})
}

func quietNewcomer() *Newcomer {
	return NewNewcomer(NewcomerConfig{Log: slog.New(slog.DiscardHandler)})
}

func TestCodeThatIsNotOpenGetsNothing(t *testing.T) {
	h := newTestHost(t, "linux/amd64")
	if g := quietNewcomer().ask(t.Context(), h.address, testCode, Request{}); g.Secret != "" || len(h.invitations) > 0 {
		t.Errorf("before it is entered: %+v, and the member holds %d invitations", g, len(h.invitations))
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := h.Admit(ctx, testCode, func(context.Context, Referral) ([]string, error) { return nil, nil }); err == nil {
		t.Error("nobody came, but Admit has succeeded")
	}
	h.refuses(testCode, Request{}, "has expired")
	must(t, h.Refer(Referral{Code: testCode, Address: h.address}))
	if g := quietNewcomer().ask(t.Context(), h.address, testCode, Request{}); g.Secret != "" {
		t.Error("a referral has yielded the secret")
	}
	h.seenMu.Lock()
	defer h.seenMu.Unlock()
	if strings.Contains(h.seen.String(), testCode) {
		t.Error("the code is in the log or the traffic")
	}
}

func TestNewcomerTakesASecretOnlyFromWhoKnowsItsCode(t *testing.T) {
	for known, want := range map[string]string{testCode: testSecret, newCode(): ""} {
		id, err := tokenIdentity(known)
		must(t, err)
		anyClient := id.ServerTLS()
		anyClient.VerifyConnection = nil
		l, err := tls.Listen("tcp", "127.0.0.1:0", anyClient)
		must(t, err)
		var served sync.WaitGroup
		served.Go(func() {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			defer conn.Close()
			_ = json.NewDecoder(conn).Decode(new(Request)) // the newcomer may have hung up
			_ = json.NewEncoder(conn).Encode(Grant{Secret: testSecret})
		})
		if g := quietNewcomer().ask(t.Context(), l.Addr().String(), testCode, Request{}); g.Secret != want {
			t.Errorf("from a server that knows %s: secret %q, want %q", known, g.Secret, want)
		}
		l.Close()
		served.Wait()
	}
}
