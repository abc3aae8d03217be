package node_test

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tandem/internal/household"
	"tandem/internal/sockets/memnet"
	"tandem/node"
)

func TestAcceptingAnOfferInstallsTheEngineOnlyIfTheModelNeedsIt(t *testing.T) {
	const route = "/admin/recommend/offer"
	household.Run(t, func(t *testing.T, h *household.House) {
		var installs atomic.Int32
		desk := h.Start(household.Spec{Flags: "--engine auto --threads 8 --gpu-layers 0", Memory: 8 << 30, Configure: func(c *node.Config) {
			c.Models = nil
			c.InstallEngine = func(_ context.Context, progress func(string, int64, int64)) error {
				installs.Add(1)
				progress("testing the engine", 0, 0)
				return nil
			}
		}})
		first := adminJSON[node.FirstRun](t, desk, "", route, "")
		if !first.Offer.NeedsEngine || first.Quick.NeedsEngine {
			t.Fatalf("%+v and %+v", first.Offer, first.Quick)
		}
		if status := statusOfPost(desk, route, `{"model":"other"}`); status != http.StatusBadRequest {
			t.Errorf("a model that is not offered: status %d", status)
		}
		// The house has no hub, so each pull ends with "no such model".
		for want, e := range []*node.Estimate{first.Quick, first.Offer} {
			_, _, steps := desk.Post(route, `{"model":"`+e.Model+`"}`)
			if int(installs.Load()) != want || strings.Count(steps, "testing the engine") != want || !strings.Contains(steps, "no such model") {
				t.Errorf("%s: %d installations; %s", e.Model, installs.Load(), steps)
			}
		}
	})
}

func TestAMachineThatJoinsDuringTheFirstDownloadOffersNoOther(t *testing.T) {
	household.Run(t, func(t *testing.T, h *household.House) {
		hasOffer := func(m *household.Machine) bool {
			return adminJSON[node.FirstRun](t, m, "", "/admin/recommend/offer", "").Offer != nil
		}
		file := coderFile(t, 1)
		h.Publish("real", file)
		h.SetInternet(memnet.Link{BitsPerSecond: float64(8*len(file)) / 600}) // ten minutes
		desk := startPlain(h, "desk", "--threads 8")
		var pull sync.WaitGroup
		pull.Go(func() { desk.Post("/api/pull", `{"model":"real","stream":false}`) })
		attic := startPlain(h, "attic", "--threads 8")
		h.Settle()
		if hasOffer(attic) {
			t.Error("attic offers a second download")
		}
		desk.Delete("/api/pull", `{"model":"real"}`)
		pull.Wait()
		time.Sleep(10 * time.Second)
		if !hasOffer(attic) {
			t.Error("attic has no offer after the download was cancelled")
		}
	})
}
