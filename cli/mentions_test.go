package cli

import (
	"cmp"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"tandem/node"
)

var (
	// mention is a command between backticks, or at the beginning of a line of an example.
	mention   = regexp.MustCompile("(?m)`(?:sudo )?tandem ([^`\n]+)`|^(?:\\S*\\$ )?(?:sudo )?tandem ([^\n]+)")
	example   = regexp.MustCompile("(?ms)^```(?:sh|console)\n.*?^```|`[^`\n]+`")
	plainWord = regexp.MustCompile(`^[a-z][a-z-]*$`)
	longFlag  = regexp.MustCompile(`^--([a-z][a-z0-9-]*)`)
)

// unknownWord returns the first word of a command line that the program does not know, or "".
func unknownWord(root *cobra.Command, line string) string {
	words := strings.Fields(strings.ReplaceAll(line, "%s", " NAME"))
	if end := slices.IndexFunc(words, func(w string) bool { return slices.Contains([]string{"--", "|", "#", "&&", ">"}, w) }); end >= 0 {
		words = words[:end]
	}
	cmd, rest, _ := root.Find(words) // it returns the deepest command that matches
	takesWords := cmd.Runnable() && cmd.HasParent() && (!cmd.HasSubCommands() || strings.Contains(cmd.Use, " "))
	if len(words) > 0 && !strings.HasPrefix(words[0], "-") && len(rest) > 0 && plainWord.MatchString(rest[0]) && !takesWords {
		return rest[0]
	}
	for _, word := range rest {
		flag := longFlag.FindStringSubmatch(word)
		if flag == nil || flag[1] == "help" || cmd.Flag(flag[1]) != nil {
			continue
		}
		if !slices.ContainsFunc(node.Flags(), func(f node.Flag) bool { return f.Name == flag[1] }) {
			return word
		}
	}
	return ""
}

func TestEveryMentionedCommandExists(t *testing.T) {
	root, mentions := newRoot(Env{}), 0
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()
	for line, want := range map[string]string{"models pin MODEL --nodes a": "", "pin MODEL": "pin", "cluster nonsense": "nonsense", "pull --everywhere m": "--everywhere"} {
		if got := unknownWord(root, line); got != want {
			t.Fatalf("%s: %q is unknown, want %q", line, got, want)
		}
	}
	skipped := []string{"build", "node_modules", "dist", "testdata", "decisions", ".git"}
	err := filepath.WalkDir("..", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() && slices.Contains(skipped, entry.Name()) {
			return cmp.Or(err, fs.SkipDir)
		}
		if !slices.Contains([]string{".go", ".md", ".ts", ".tsx"}, filepath.Ext(path)) || strings.HasSuffix(path, "_test.go") || entry.Name() == "kv-format.md" { // its texts are hashed
			return nil
		}
		text, err := os.ReadFile(path)
		for _, code := range example.FindAllString(string(text), -1) {
			for _, found := range mention.FindAllStringSubmatch(code, -1) {
				mentions++
				if word := unknownWord(root, found[1]+found[2]); word != "" {
					t.Errorf("%s names %s, but there is no %s", path, found[0], word)
				}
			}
		}
		return err
	})
	if err != nil || mentions < 100 {
		t.Errorf("%d mentions: %v", mentions, err)
	}
}

func TestOllamaSettingsHaveTheirEquivalents(t *testing.T) {
	for name, flag := range ollamaSettings {
		if !slices.ContainsFunc(node.Flags(), func(f node.Flag) bool { return f.Name == flag }) {
			t.Errorf("%s: there is no --%s", name, flag)
		}
	}
	_, _, errs := run(t, []string{"OLLAMA_KEEP_ALIVE=1h", "OLLAMA_MODELS=/nowhere"}, "config")
	if errs != "OLLAMA_KEEP_ALIVE is ignored; tandem's setting for that is --keep-alive\n" {
		t.Errorf("config says %q", errs)
	}
}

func TestRunPullsItsModel(t *testing.T) {
	n := startKVNode(t)
	n.answers["/healthz"] = "{}"
	n.answers["/v1/models"] = `{"data":[{"id":"granite:latest","default":true}]}`
	n.answers["/api/pull"] = `{"error":"the registry has no such model"}`
	code, _, errs, asked := n.run(t, "run", "granit", "Hello")
	if code != 1 || !strings.Contains(asked, `{"model":"granit"}`) || !strings.Contains(errs, "no such model\ndid you mean granite:latest?") {
		t.Errorf("status %d, asked %s, %s", code, asked, errs)
	}
	n.answers["/v1/chat/completions"] = "data: [DONE]"
	if code, _, errs, _ := n.run(t, "run", "Say hello."); code != 0 || !strings.HasPrefix(errs, "granite:latest answers") {
		t.Errorf("status %d, %s", code, errs)
	}
}
