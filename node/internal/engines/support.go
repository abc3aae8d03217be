package engines

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"

	"tandem/node/engine/install"
	"tandem/node/internal/config"
	"tandem/node/models/gguf"
)

// UnsupportedError says why this node has no engine for a model, and the remedy.
type UnsupportedError struct{ Reason string }

func (e *UnsupportedError) Error() string { return e.Reason }

func isDir(flag string) bool { return flag != "" && flag != "auto" && flag != Embedded }

// StockDir is the directory of the stock engine that a node may use, or "".
func StockDir(c config.Config) string {
	switch {
	case isDir(c.Engine):
		return c.Engine
	case c.Engine == Embedded:
		return ""
	}
	return install.Current(c.DataDir)
}

// missing refuses a model with a Summary.NeedsEngine on a node without a stock engine.
func missing(c config.Config, need string) error {
	if need == "" {
		return nil
	}
	remedy := "run `tandem engine install`"
	if c.Engine == Embedded {
		remedy += " and start the node with --engine auto"
	}
	return &UnsupportedError{fmt.Sprintf("the embedded engine does not support this model's %s; %s", need, remedy)}
}

// Accept refuses the header of a model that is not worth downloading. It starts no worker.
func Accept(c config.Config, header *gguf.File) error {
	dir := StockDir(c)
	if dir == "" || header.NeedsEngine == "" {
		return missing(c, header.NeedsEngine)
	}
	return checkArchitecture(dir, header.Text("general.architecture"))
}

func (e *Engine) supports(architecture string) error {
	known, ok := e.architectures.Load(architecture)
	if !ok {
		known = checkArchitecture(e.Dir, architecture)
		e.architectures.Store(architecture, known)
	}
	err, _ := known.(error)
	return err
}

// checkArchitecture refuses an architecture whose name is nowhere in libllama. The C API
// has no list of them. In doubt it accepts, and the load decides.
func checkArchitecture(dir, name string) error {
	l, err := install.Locate(dir)
	if err != nil {
		return nil
	}
	files, _ := filepath.Glob(filepath.Join(l.Libraries, "libllama.*"))
	if len(files) == 0 {
		return nil
	}
	for _, file := range files {
		if code, err := os.ReadFile(file); err != nil || bytes.Contains(code, []byte(name+"\x00")) {
			return nil
		}
	}
	return &UnsupportedError{fmt.Sprintf("llama.cpp %s does not support this model's architecture %.64q; if a newer llama.cpp does, serve the model with its llama-server and add that with --upstream NAME=URL; otherwise use a GGUF that was made for llama.cpp", install.Version, name)}
}
