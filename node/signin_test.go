package node_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"testing"

	"tandem/internal/household"
)

func TestThePrintedAddressSignsOneBrowserIn(t *testing.T) {
	household.RunAlways(t, func(t *testing.T, h *household.House) {
		desk := h.StartCluster(1, tinySpec(h, says("x"), ""))[0]
		post := func(token, path, body, want string) string {
			t.Helper()
			status, got := desk.PostAs(token, path, body)
			if !strings.Contains(got, want) {
				t.Errorf("%s with %q: %d %s; want %s", path, token, status, got, want)
			}
			return got
		}
		banner, _ := desk.Banner()
		printed := regexp.MustCompile(`/#owner=(\w+)`).FindStringSubmatch(banner)
		if printed == nil {
			t.Fatalf("the banner has no token: %s", banner)
		}
		var browser struct{ Token string }
		if err := json.Unmarshal([]byte(post(printed[1], "/admin/sign-in", "{}", `"token"`)), &browser); err != nil {
			t.Fatal(err)
		}

		attic := h.Start(household.Spec{Name: "attic", NoSecret: true, Flags: "--join " + desk.GossipAddr()})
		pasted := fmt.Sprintf(`{"code":"  tandem invite %s"}`, nextCode(attic, ""))
		for _, token := range []string{"", "WRONG", printed[1]} {
			post(token, "/admin/sign-in", "{}", "wrong or was already used")
			post(token, "/admin/cluster/admit", pasted, "needs_secret")
			post(token, "/admin/cluster/invite", "{}", "needs_secret")
		}
		// The command of a service asks with the secret, which signs no browser out.
		post("", "/admin/sign-in", `{"secret":"WRONG"}`, "not the cluster secret")
		post("", "/admin/sign-in", fmt.Sprintf(`{"secret":%q}`, household.Secret), browser.Token)
		post(browser.Token, "/admin/cluster/join", `{"secret":true}`, "needs_api_key")
		var entering sync.WaitGroup
		entering.Go(func() { post(browser.Token, "/admin/cluster/admit", pasted, `"joined":true`) })
		attic.AwaitAdmission()
		entering.Wait()

		_, log := desk.Get("/admin/logs")
		if readable := log + desk.Welcome(); strings.Contains(readable, browser.Token) || strings.Contains(readable, printed[1]) {
			t.Errorf("a token is in the log: %s", readable)
		}
		desk.Restart()
		post(browser.Token, "/admin/cluster/invite", "{}", "needs_secret")
	})
}

func TestThePrintedAddressGivesABrowserAKeyOnce(t *testing.T) {
	household.RunAlways(t, func(t *testing.T, h *household.House) {
		desk := h.StartCluster(1, tinySpec(h, says("x"), storyKeys))[0]
		printed := func() string {
			banner, _ := desk.Banner()
			return regexp.MustCompile(`/#owner=(\w+)`).FindStringSubmatch(banner)[1]
		}
		expect := func(want int, token, path, body string) string {
			t.Helper()
			status, got := desk.PostAs(token, path, body)
			if status != want {
				t.Fatalf("%s with %q: %d %s; want %d", path, token, status, got, want)
			}
			return got
		}
		const signIn, create = "/admin/sign-in", `{"create_key":true}`
		token := printed()
		expect(http.StatusUnauthorized, token, "/admin/keys/create", `{"name":"a"}`)
		var browser struct{ Key string }
		if err := json.Unmarshal([]byte(expect(http.StatusOK, token, signIn, create)), &browser); err != nil {
			t.Fatal(err)
		}
		for _, useless := range []string{"", "WRONG", token, household.Secret} {
			expect(http.StatusUnauthorized, useless, signIn, create)
		}

		// A browser that has a key only uses the next token up.
		desk.Restart()
		h.Settle()
		token = printed()
		if got := expect(http.StatusOK, token, signIn, "{}"); strings.Contains(got, "key") {
			t.Errorf("it got %s", got)
		}
		expect(http.StatusUnauthorized, token, signIn, create)
		expect(http.StatusOK, browser.Key, "/admin/keys/create", `{"name":"phone"}`)
	})
}
