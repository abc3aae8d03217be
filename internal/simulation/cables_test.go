package simulation

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/sockets/memnet"
	"tandem/node"
	"tandem/node/models/gguf/gguftest"
)

var (
	fastCable   = Cable{Gigabits: 10}.link(false)
	pulledCable = Cable{Gigabits: 10}.link(true)
)

func wantCable(t *testing.T, h *household.House, c *household.Cable, used bool, when string) {
	t.Helper()
	for _, m := range h.Machines() {
		l := m.Status(t.Context()).(node.Status).Cluster.Links[0]
		if l.Network == "" || strings.HasPrefix(l.Network, c.Subnet) != used {
			t.Fatalf("%s, %s uses %q: %+v", when, m.Name, l.Network, l.Paths)
		}
	}
	if rate := slowestLink(t, h); rate > 1000 != used {
		t.Fatalf("%s, the router counts on %.0f Mbit/s", when, rate)
	}
}

func TestACableIsFoundAndLostAtRest(t *testing.T) {
	household.RunAlways(t, func(t *testing.T, h *household.House) {
		nodes := h.StartCluster(2, household.Spec{Flags: "--self-bench off --model " + h.Tiny})
		time.Sleep(time.Minute)
		c := h.AddCable(nodes[0], nodes[1], fastCable)
		for _, link := range []memnet.Link{fastCable, pulledCable, megabits(100), pulledCable, fastCable} {
			c.SetLink(link)
			time.Sleep(20 * time.Second)
			wantCable(t, h, c, link == fastCable, fmt.Sprintf("with the cable %+v", link))
		}
		time.Sleep(2 * time.Minute)
		before := c.Carried()
		time.Sleep(12 * time.Minute)
		if carried := c.Carried() - before; carried > 32<<10 {
			t.Errorf("at rest, the cable carried %d bytes in 12 minutes", carried)
		}
	})
}

func TestARestrictedNodeUsesNoCable(t *testing.T) {
	for name, restrict := range map[string]func(c *node.Config, host string){
		"advertise": func(c *node.Config, host string) { c.Advertise = host },
		"peer":      func(c *node.Config, host string) { c.Peer = host + ":9496" },
	} {
		t.Run(name, func(t *testing.T) {
			household.Run(t, func(t *testing.T, h *household.House) {
				spec := household.Spec{Flags: "--model " + h.Tiny}
				desk := h.Start(spec)
				spec.Configure = func(c *node.Config) { restrict(c, strings.TrimSuffix(c.Gossip, ":9495")) }
				c := h.AddCable(desk, h.Start(spec), fastCable)
				time.Sleep(time.Minute)
				wantCable(t, h, c, false, "with the flag")
				if c.Carried() > 0 {
					t.Errorf("the cable carried %d bytes", c.Carried())
				}
			})
		})
	}
}

func TestARunningPipelineFollowsTheCable(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		model := gguftest.Llama()
		model.Layers, model.Context = 4, 4096
		other := h.Start(household.Spec{Flags: "--self-bench off --model " + h.Tiny})
		head := h.Add(household.Spec{Flags: "--self-bench off --stages 2 --ctx 4096 --model " + h.WriteModel("big", model.Bytes())})
		head.Start()
		time.Sleep(time.Minute)
		const tokens = 1500
		complete := func() string {
			status, header, text := head.Post("/v1/completions", fmt.Sprintf(`{"model": "big", "prompt": "a", "max_tokens": %d, "temperature": 0, "ignore_eos": true}`, tokens))
			var r struct{ Choices json.RawMessage }
			if json.Unmarshal([]byte(text), &r) != nil || status != http.StatusOK || header.Get("X-Tandem-Stages") == "" {
				t.Fatalf("%d %v %s", status, header, text)
			}
			return string(r.Choices)
		}
		began := time.Now()
		want := complete()
		usual, loads := time.Since(began), len(head.Loads())+len(other.Loads())

		c := h.AddCable(head, other, fastCable)
		time.Sleep(time.Minute)
		before := c.Carried()
		complete()
		if carried := c.Carried() - before; carried < 100*tokens {
			t.Errorf("the cable carried only %d bytes", carried)
		}

		const pulls = 3
		var hand sync.WaitGroup
		defer hand.Wait()
		hand.Go(func() {
			for range pulls {
				time.Sleep(5 * time.Second)
				c.SetLink(pulledCable)
				time.Sleep(5 * time.Second)
				c.SetLink(fastCable)
			}
		})
		began = time.Now()
		if complete() != want {
			t.Error("pulling the cable has changed the response")
		}
		if delay := time.Since(began) - usual; delay <= 0 || delay > pulls*1500*time.Millisecond {
			t.Errorf("%d pulls delayed the response by %v", pulls, delay)
		}
		if now := len(head.Loads()) + len(other.Loads()); now != loads {
			t.Errorf("the stages were loaded %d more times", now-loads)
		}
	})
}
