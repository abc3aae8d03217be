package library

import (
	"context"
	"fmt"
	"slices"
	"time"

	"tandem/cluster/member"
)

// sharingTimeout bounds how long a deletion waits for a peer to look at its models directory.
const sharingTimeout = 2 * time.Second

// sharers names the running peers whose models directory is this node's, as on a NAS. It also returns
// the warnings for a deletion there.
func (l *Library) sharers(ctx context.Context) (names, warnings []string) {
	if !l.onNode() || len(l.fleet.Responding()) == 0 {
		return nil, nil
	}
	err := l.store.WithProbe(func(probe string) {
		l.askPeers(ctx, modelQuery{Op: queryProbe, Name: probe}, sharingTimeout, func(id member.ID, reply modelReply) {
			if reply.HasProbe {
				names = append(names, l.fleet.Name(id))
			}
		})
	})
	if err != nil {
		return nil, []string{"it is not known whether another node uses the same models directory, because no file can be created there"}
	}
	slices.Sort(names)
	for _, name := range names {
		warnings = append(warnings, fmt.Sprintf("%s uses the same models directory, so the deletion applies there too", name))
	}
	return names, warnings
}
