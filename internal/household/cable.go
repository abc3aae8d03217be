package household

import (
	"fmt"
	"net/netip"

	"tandem/internal/sockets/memnet"
)

// Cable connects two machines directly, beside the LAN.
type Cable struct {
	// Subnet is as a node's status names it, such as "127.1.1.0/24".
	Subnet string

	machines [2]*Machine
	ends     [2]*cableEnd
}

// cableEnd is guarded by its machine's mutex.
type cableEnd struct {
	nic  *memnet.NIC
	link memnet.Link
}

// AddCable gives each of two machines another address.
func (h *House) AddCable(a, b *Machine, link memnet.Link) *Cable {
	h.mu.Lock()
	h.cables++
	subnet := netip.AddrFrom4([4]byte{127, 1, byte(h.cables), 0})
	h.mu.Unlock()
	c := &Cable{Subnet: fmt.Sprint(subnet, "/24"), machines: [2]*Machine{a, b}}
	nics := h.net.AddCable([2]*memnet.Host{a.host, b.host}, [2]netip.Addr{subnet.Next(), subnet.Next().Next()}, link)
	for i, m := range c.machines {
		c.ends[i] = &cableEnd{nics[i], link}
		m.change(func(s *machineState) { s.cables = append(s.cables, c.ends[i]) })
	}
	return c
}

// SetLink changes the cable's rate, pulls it or plugs it in.
func (c *Cable) SetLink(link memnet.Link) {
	a, b := c.machines[0], c.machines[1]
	a.house.Notef("the cable between %s and %s is %+v", a.Spec.Name, b.Spec.Name, link)
	for i, m := range c.machines {
		m.mu.Lock()
		c.ends[i].link = link
		m.applyLocked()
		m.mu.Unlock()
	}
}

// Carried counts the bytes of both directions.
func (c *Cable) Carried() int64 { return c.ends[0].nic.Sent() + c.ends[1].nic.Sent() }
