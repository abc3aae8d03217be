package event

import "log/slog"

// StateRolledBack comes when this node finds that its Raft log lacks changes that a peer has
// committed, as after a restore from a backup or a snapshot.
type StateRolledBack struct {
	Peer    string `json:"peer"` // id
	Message string `json:"message"`
}

func (StateRolledBack) kind() string      { return "state_rolled_back" }
func (StateRolledBack) level() slog.Level { return slog.LevelWarn }
