package netpath

import (
	"net"
	"slices"
	"strings"

	"tandem/cluster/member"
	"tandem/internal/units"
)

// Status describes one path to the owner.
type Status struct {
	Network string  `json:"network"` // such as "10.0.0.0/24 on eth1"
	Addr    string  `json:"addr"`
	Goodput float64 `json:"goodput,omitempty"` // bytes/s at the last comparisons
	Used    bool    `json:"used,omitempty"`
	Problem string  `json:"problem,omitempty"`
	// Drops counts its failures in use, since it last worked for a minute.
	Drops int `json:"drops,omitempty"`
}

// Describe names the network that is used with a peer. If there is a choice, it also lists all
// paths, the primary one first.
func (ps *Paths) Describe(id member.ID) (network string, all []Status) {
	primary, ok := ps.primary(id)
	if !ok {
		return "", nil
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	network = networkName(ps.local, primary.Addr())
	p := ps.peers[id]
	if p == nil || len(p.candidates) == 0 {
		return network, nil
	}
	all = []Status{{Network: network, Addr: primary.String(), Goodput: p.primary.rate(), Used: p.chosen == nil}}
	for _, c := range p.candidates {
		s := Status{Network: networkName(ps.local, c.addr.Addr()), Addr: c.addr.String(), Goodput: c.rate(), Used: c == p.chosen, Drops: p.flapping.dropsOf(c)}
		if c.problem != nil {
			s.Problem = c.problem.Error()
		}
		if s.Used {
			network = s.Network
		}
		all = append(all, s)
	}
	return network, all
}

// InWords prints the result of Describe, such as "10.0.0.0/24 on eth1 (9.4 Gbit/s), not
// 192.168.1.0/24 on eth0 (940 Mbit/s)".
func InWords(network string, all []Status) string {
	var others []string
	for _, s := range all {
		text := s.Network
		if slices.ContainsFunc(all, func(other Status) bool { return other.Network == s.Network && other.Addr != s.Addr }) {
			host, _, _ := net.SplitHostPort(s.Addr) // Describe has printed it
			text += " to " + host
		}
		if s.Problem != "" {
			text += " (down)"
		} else if s.Goodput > 0 {
			text += " (" + units.LinkRate(s.Goodput) + ")"
		}
		if s.Used {
			network = text
		} else {
			others = append(others, text)
		}
	}
	if len(others) == 0 {
		return network
	}
	return network + ", not " + strings.Join(others, " or ")
}
