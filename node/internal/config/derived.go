package config

import (
	"log/slog"
	"net"
	"os"
	"path/filepath"

	"tandem/internal/apikey"
	"tandem/internal/logfile"
	"tandem/internal/platform"
)

// NewLogger makes the log of a node. Nothing logs through a package-level logger.
func NewLogger(c Config) *slog.Logger {
	out := c.LogOutput
	if out == nil {
		out = os.Stderr
	}
	out = logfile.Redacting{To: out}
	var level slog.Level
	if err := level.UnmarshalText([]byte(c.LogLevel)); err != nil {
		level = slog.LevelInfo
	}
	o := &slog.HandlerOptions{Level: level}
	if c.LogFormat == "json" {
		return slog.New(slog.NewJSONHandler(out, o))
	}
	return slog.New(slog.NewTextHandler(out, o))
}

// IsLoopback tells whether only this machine can reach an address.
func IsLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return false
	}
	ip := net.ParseIP(host)
	return host == "localhost" || ip != nil && ip.IsLoopback()
}

// FirstKey is the key that a client of a node with this configuration uses, or "": the
// first that may administer, or the first if none may.
func FirstKey(c Config) string {
	if len(c.APIKeys) == 0 {
		data, err := platform.ReadFile(filepath.Join(c.DataDir, "api-key"))
		if err != nil {
			return ""
		}
		return FileValue(data)
	}
	first := ""
	for _, v := range c.APIKeys {
		k, err := apikey.ParseKey(v)
		switch {
		case err != nil:
		case k.Scopes == 0 || k.Scopes&apikey.ScopeAdmin != 0:
			return k.Secret
		case first == "":
			first = k.Secret
		}
	}
	return first
}
