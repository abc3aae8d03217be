package event

import "log/slog"

// EngineCrashed comes when a model's worker process or pipeline is lost.
type EngineCrashed struct {
	Model string `json:"model"`
	Cause string `json:"cause"` // crash, hang, out_of_memory, killed
	Error string `json:"error"`
}

func (EngineCrashed) kind() string      { return "engine_crashed" }
func (EngineCrashed) level() slog.Level { return slog.LevelError }
