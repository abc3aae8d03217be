package usage

import (
	"encoding/json"
	"path/filepath"

	"tandem/node/internal/contract"
	"tandem/node/internal/datadir"
	"tandem/node/internal/telemetry"
)

// recentFile holds the last requests for the Requests page and `tandem trace`, across a restart.
const recentFile = "recent.json"

type recentRequests struct {
	Version int `json:"version"`
	telemetry.RecentRequests
}

// restoreRecent ignores a file that cannot be read: the next save replaces it.
func (s *Store) restoreRecent() {
	var stored recentRequests
	data, err := datadir.ReadFile(filepath.Join(s.dir, recentFile), historyBytesMax)
	if err == nil && json.Unmarshal(data, &stored) == nil && stored.Version == formatVersion {
		s.timelines.Restore(stored.Requests)
	}
	s.savedRequests = s.timelines.Recent(0, 0).Last
}

// saveRecent needs s.files. A request that may not use the disk cache leaves no hashes of its prompt.
func (s *Store) saveRecent() error {
	recent := s.timelines.Recent(0, contract.MaxRecentRequests)
	if recent.Last == s.savedRequests {
		return nil
	}
	for i, r := range recent.Requests {
		if r.NoDiskCache {
			recent.Requests[i] = new(*r)
			recent.Requests[i].Blocks = nil
		}
	}
	if err := writeJSON(filepath.Join(s.dir, recentFile), recentRequests{formatVersion, recent}); err != nil {
		return err
	}
	s.savedRequests = recent.Last
	return nil
}
