package api

import (
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func isGranted(c *bodyClaim) bool {
	select {
	case <-c.granted:
		return true
	default:
		return false
	}
}

func TestBodyClassKeepsItsBounds(t *testing.T) {
	for seed := range uint64(100) {
		random, class := rand.New(rand.NewPCG(seed, 0)), newBodyBudget().large
		var claims []*bodyClaim
		for step := 0; step < 200 || len(claims) > 0; step++ {
			running := slices.DeleteFunc(slices.Clone(claims), func(c *bodyClaim) bool { return !isGranted(c) })
			if len(claims) > 0 && len(running) == 0 {
				t.Fatalf("seed %d: %d bodies wait for nothing", seed, len(claims))
			}
			switch action := random.IntN(4); {
			case len(claims) == 0 || action < 2 && step < 200:
				claims = append(claims, &bodyClaim{})
				class.enqueue(claims[len(claims)-1], string(rune('a'+random.IntN(4))), 1+mediumBody+random.Int64N(MaxBody-mediumBody))
			case action == 2:
				running[random.IntN(len(running))].prepared()
			default: // it ends, or gives up its wait
				i := random.IntN(len(claims))
				claims[i].release()
				claims = slices.Delete(claims, i, i+1)
			}
			var total int64
			held := map[string]int64{}
			for _, c := range claims {
				total, held[c.tenant.name] = total+c.held, held[c.tenant.name]+c.held
				if total > class.capacity || held[c.tenant.name] > class.share {
					t.Fatalf("seed %d: %d bytes are held, by tenant %v", seed, total, held)
				}
			}
			if total != class.used {
				t.Fatalf("seed %d: %d bytes are held, but %d counted", seed, total, class.used)
			}
		}
		if len(class.tenants) > 0 {
			t.Fatalf("seed %d: %d tenants are left", seed, len(class.tenants))
		}
	}
}

func TestTenantsTakeTurnsWithBodies(t *testing.T) {
	class := newBodyBudget().large
	var claims []*bodyClaim
	for _, tenant := range strings.Repeat("abc", 20) + "z" {
		claims = append(claims, &bodyClaim{})
		class.enqueue(claims[len(claims)-1], string(tenant), MaxBody)
	}
	late := claims[len(claims)-1]
	for ended := 0; !isGranted(late); ended++ {
		if ended > 4 {
			t.Fatal("a late tenant waits for more than one body of each other tenant")
		}
		i := slices.IndexFunc(claims, isGranted)
		claims[i].release()
		claims = slices.Delete(claims, i, i+1)
	}
}

// stalledBody blocks until it is closed.
type stalledBody chan struct{}

func (b stalledBody) Read([]byte) (int, error) {
	<-b
	return 0, io.ErrUnexpectedEOF
}

func TestLargeBodiesWaitAndOthersPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(Config{Keys: []Key{{Name: "a", Secret: "key-of-a"}, {Name: "b", Secret: "key-of-b"}}, Generator: &fakeGenerator{}, Library: &fakeLibrary{}})
		post := func(key string, length int, body io.Reader) *httptest.ResponseRecorder {
			r, w := httptest.NewRequest("POST", "/v1/chat/completions", body), httptest.NewRecorder()
			r.Header.Set("Authorization", "Bearer "+key)
			r.ContentLength = int64(length)
			s.ServeHTTP(w, r)
			return w
		}
		stalled := make(stalledBody)
		var first sync.WaitGroup
		first.Go(func() { post("key-of-a", MaxBody, stalled) })
		synctest.Wait()
		for _, tt := range []struct {
			key     string
			size    int
			chunked bool
			status  int
		}{
			{"key-of-a", 100, false, 200}, {"key-of-a", 100, true, 200}, {"key-of-a", mediumBody, false, 200}, {"key-of-a", 8 << 20, false, 200},
			{"key-of-b", MaxBody, false, 200}, {"key-of-b", smallBody + 1, true, 200},
			{"key-of-a", 9 << 20, false, 429}, {"key-of-a", 2 * smallBody, true, 429},
		} {
			const chat = `{"model":"m","messages":[{"role":"user","content":"x"}]}`
			body, length, began := strings.NewReader(strings.Repeat(" ", tt.size-len(chat))+chat), tt.size, time.Now()
			if tt.chunked {
				length = -1
			}
			w := post(tt.key, length, body)
			refused := w.Code == http.StatusTooManyRequests && w.Header().Get("Retry-After") != ""
			if waited := time.Since(began); w.Code != tt.status || refused != (waited == bodyWait) || body.Len() > 0 {
				t.Errorf("%+v: %d after %v, with %d bytes unread: %s", tt, w.Code, waited, body.Len(), w.Body)
			}
		}
		close(stalled)
		first.Wait()
		if s.bodies.medium.used+s.bodies.large.used != 0 {
			t.Error("bytes are held after all requests have ended")
		}
	})
}
