package node

import (
	"errors"
	"log/slog"
	"path/filepath"

	"tandem/internal/logfile"
	"tandem/internal/program"
	"tandem/node/internal/config"
	"tandem/node/internal/datadir"
	"tandem/node/internal/secrets"
)

const (
	// logFileBytes bounds each of the two files of the log.
	logFileBytes = 4 << 20
	// logLineBytes is more than a line takes on average, and bounds what is read for some lines.
	logLineBytes = 1 << 10
)

// LogLines is the response of /admin/logs.
type LogLines struct {
	Lines []string `json:"lines"` // the oldest first
}

// LogPath is the file in which the node of a data directory keeps its log.
func LogPath(dataDir string) string { return filepath.Join(dataDir, datadir.HistoryDir, "node.log") }

// newLogger also writes to a file, once that is open. The file never gets the level debug, at which
// errors may quote a request.
func newLogger(c Config) (*slog.Logger, *logfile.File) {
	file := &logfile.File{Name: LogPath(c.DataDir), Limit: logFileBytes}
	return slog.New(slog.NewMultiHandler(config.NewLogger(c).Handler(), slog.NewTextHandler(logfile.Redacting{To: file}, nil))), file
}

// openLog needs the lock of the data directory.
func (n *Node) openLog() {
	if err := n.logFile.Open(); err != nil {
		n.env.Log.Warn("cannot keep a log for `tandem logs`", "error", err)
	}
	n.fileLog().Info("starting", "version", Version, "name", n.env.Config.Name)
}

// closeLog records why the node has ended.
func (n *Node) closeLog(err error) {
	if err != nil && !errors.Is(err, program.ErrRestart) && !errors.As(err, new(*AdmittedError)) {
		n.fileLog().Error("the node has ended", "error", err)
	}
	n.logFile.Close()
}

// fileLog is for what the node's command prints by itself.
func (n *Node) fileLog() *slog.Logger {
	return slog.New(slog.NewTextHandler(logfile.Redacting{To: n.logFile}, nil))
}

// ReadLog returns the last lines of the log of this machine's node, which need not run. They have
// no key or secret.
func ReadLog(c Config, lines int) (LogLines, error) {
	all, err := logfile.Tail(LogPath(c.DataDir), int64(max(lines, 64))*logLineBytes)
	credentials := append(config.Credentials(c), secrets.Known(c))
	log := LogLines{Lines: []string{}}
	for _, line := range all[max(0, len(all)-lines):] {
		log.Lines = append(log.Lines, logfile.Redact(line, credentials))
	}
	return log, err
}
