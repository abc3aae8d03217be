package node

import (
	"path/filepath"

	"tandem/node/internal/config"
	"tandem/node/internal/datadir"
)

// StoredSettings is the config file that is read if --config names none. It is "" unless the
// directory is tandem's, so that a file of the same name elsewhere is not taken for it.
func StoredSettings(dataDir string) string {
	if !datadir.IsOurs(dataDir) {
		return ""
	}
	return filepath.Join(dataDir, datadir.SettingsFile)
}

// CreateDataDir makes a directory tandem's, unless it is already.
func CreateDataDir(dir string) error { return datadir.Create(dir) }

// EditYAML gives a setting of a config file new values, or without any removes it.
func EditYAML(data []byte, name string, values []string) ([]byte, error) {
	return config.EditYAML(data, name, values)
}

// compareWithLastStart warns if the node is more open than it was, or no longer reachable. Nodes
// that live for one command have no Settings, and do not count as starts.
func (n *Node) compareWithLastStart() {
	c := n.env.Config
	if c.Settings == nil {
		return
	}
	now := config.ExposureOf(c, n.api.RequiresKey())
	for _, change := range now.Since(datadir.LastExposure(c.DataDir)) {
		n.env.Log.Warn(change.Message, "remedy", change.Remedy)
	}
	if err := datadir.NoteExposure(c.DataDir, now); err != nil {
		n.env.Log.Debug("cannot record how the node was started", "error", err)
	}
}
