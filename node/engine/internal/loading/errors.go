package loading

import (
	"context"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"

	"tandem/node/engine"
)

// Error turns the log of a failed load into an error without directory names.
func Error(ctx context.Context, o engine.LoadOptions, text string) error {
	if err := context.Cause(ctx); err != nil {
		return err
	}
	for _, a := range o.Adapters {
		text = strings.ReplaceAll(text, a.Path, filepath.Base(a.Path))
	}
	name := filepath.Base(o.Path)
	text = strings.ReplaceAll(text, o.Path, name)
	text = strings.ReplaceAll(text, filepath.Dir(o.Path)+string(filepath.Separator), "")
	return fmt.Errorf("llama: loading %s: %s", name, Cause(text))
}

// logPrefix is the function that a line of llama.cpp's log comes from.
var logPrefix = regexp.MustCompile(`^\w+: `)

// Cause is the first line of an error log, which is nearest to the cause,
// without what llama.cpp puts before it.
func Cause(log string) string {
	line, _, _ := strings.Cut(strings.ToValidUTF8(log, "?"), "\n")
	line = logPrefix.ReplaceAllString(line, "")
	return strings.TrimPrefix(line, "error loading model: ")
}
