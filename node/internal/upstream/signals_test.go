package upstream

import (
	"strings"
	"testing"
	"time"

	"tandem/cluster/member"
	"tandem/internal/routing"
	"tandem/internal/routing/routingtest"
	"tandem/node/chat"
	"tandem/node/internal/contract"
	"tandem/node/internal/proc"
	"tandem/scheduler"
)

func TestUpstreamsFillEveryRoutingSignal(t *testing.T) {
	u := &Upstreams{env: &proc.Env{ID: "self"}}
	u.mu.replicas = routing.NewTable()
	u.mu.probes = map[member.ID]*probing{}
	rt := &Route{upstreams: u, name: "m"}
	for _, name := range []string{"busy", "cold"} {
		load := contract.UpstreamLoad{Upstream: name, Model: "m"}
		routingtest.Fill(&load)
		s := &site{Upstream: contract.Upstream{Name: name}, node: member.Member{ID: "owner"}, loads: []contract.UpstreamLoad{load}}
		rt.offers = append(rt.offers, offer{site: s, model: contract.UpstreamModel{Model: contract.Model{Name: "m", Size: 1 << 30}}, listed: true})
	}
	j := newJob(opGenerate, &contract.Request{Messages: []chat.Message{{Role: "user", Content: strings.Repeat("word ", 1000)}}})
	j.blocks = routing.BlocksOf(j.marks)
	busy, earlier := rt.offers[0].key(), time.Now().Add(-time.Second)
	for ticket := range uint64(4) {
		u.mu.replicas.Placed(busy.Reserve(ticket, earlier), routing.Placement{Tokens: j.Tokens, Blocks: j.blocks, BlockTokens: routing.MarkBlockTokens,
			Marks: j.marks, Longest: j.marks[0]})
	}
	u.mu.replicas.Failed(busy, earlier)

	var signals routingtest.Signals
	c, r := rt.describeLocked(&j, routing.Ahead{{Node: busy.Node, Requests: 1, Tokens: 100}})
	signals.Record(scheduler.State{Nodes: nodesOf(c.replicas)}, r)
	signals.Check(t, routingtest.Upstreams)
}
