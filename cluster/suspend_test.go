package cluster

import (
	"testing"

	"tandem/cluster/member"
)

func TestSuspendAndResume(t *testing.T) {
	virtual(t, func(t *testing.T) {
		n1 := run(t, 1)
		n2 := run(t, 2, joining(n1))
		n3 := run(t, 3, joining(n1))
		all(t, 3, n1, n2, n3)
		n2.Suspend(t.Context())
		until(t, "n2 has left", func() bool { return n1.state(testID(2)) == member.Left })
		n3.leave()
		if err := n2.Resume(); err != nil {
			t.Fatal(err)
		}
		until(t, "n2 is back, and misses n3", func() bool {
			return n1.state(testID(2)) == member.Alive && n2.state(testID(1)) == member.Alive && n2.state(testID(3)) != member.Alive
		})
		n2.Suspend(t.Context())
		n2.leave() // a shutdown while suspended
	})
}
