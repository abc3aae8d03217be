package cluster

import (
	"net"
	"testing"
)

func TestTheDefaultWildcardJoinsOverIPv6(t *testing.T) {
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "[::1]:0")
	if err != nil {
		t.Skipf("no IPv6 here: %v", err)
	}
	_ = l.Close()
	n1 := run(t, 1, bound("0.0.0.0:0"), advertising("::1"))
	all(t, 2, n1, run(t, 2, bound("0.0.0.0:0"), advertising("::1"), joining(n1)))
}

func TestAnOldAddressToJoinIsNoProblemOnceThePeerIsFound(t *testing.T) {
	dirs := []string{t.TempDir(), t.TempDir()}
	in := func(i int) options { return func(c *Config) { c.DataDir = dirs[i] } }
	n1 := run(t, 1, bound("127.0.0.1:0"), in(0))
	n2 := run(t, 2, bound("127.0.0.1:0"), in(1), joining(n1))
	all(t, 2, n1, n2)
	n1.kill()
	n2.kill()
	n2 = run(t, 2, bound(n2.Addr().String()), in(1), joining(n1))
	t.Log(n2.says("waiting to join"))
	all(t, 2, run(t, 1, bound("127.0.0.1:0"), in(0)), n2)
	until(t, "n2 has no problem", func() bool { return len(n2.Problems()) == 0 })
}
