package config

import (
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"
)

// ReadYAML reads a config file: a flat map from option names to a value or a
// list of values. Values are the text as it is written: a secret of digits is no number.
func ReadYAML(data []byte) (map[string][]string, error) {
	const limit = 1 << 20 // a config is some lines; anything larger is not one
	if len(data) > limit {
		return nil, fmt.Errorf("the file has %d bytes; allowed: %d", len(data), limit)
	}
	text := decodeText(data)
	var raw map[string]yaml.Node
	decoder := yaml.NewDecoder(strings.NewReader(text))
	if err := decoder.Decode(&raw); err != nil && !errors.Is(err, io.EOF) {
		return nil, explainYAML(text, err)
	}
	for {
		var more any
		if err := decoder.Decode(&more); errors.Is(err, io.EOF) {
			break
		} else if err != nil || more != nil {
			return nil, errors.New("the file goes on after a --- line; allowed: one YAML document")
		}
	}
	for _, m := range commentAsValue.FindAllStringSubmatch(text, -1) {
		if raw[m[1]].Kind == yaml.ScalarNode && raw[m[1]].Value == "" {
			return nil, fmt.Errorf("%s: a value that begins with # is a comment; put it in quotes", m[1])
		}
	}
	out := map[string][]string{}
	for key, value := range raw {
		items := []*yaml.Node{&value}
		if list := aliased(&value); list.Kind == yaml.SequenceNode {
			items = list.Content
		}
		out[key] = []string{}
		for _, item := range items {
			switch item = aliased(item); {
			case item.Kind != yaml.ScalarNode:
				return nil, fmt.Errorf("%s: line %d: nested list or map; allowed: a value or a list of values", key, item.Line)
			case !strings.HasPrefix(item.ShortTag(), "!!"), item.Anchor != "" && item.Value == "":
				return nil, fmt.Errorf("%s: line %d: a value that begins with ! or & is a YAML tag or anchor; put it in quotes", key, item.Line)
			case item.ShortTag() != "!!null":
				out[key] = append(out[key], item.Value)
			}
		}
	}
	return out, nil
}

var (
	// commentAsValue is a secret that YAML would drop, so that the node would run without it.
	commentAsValue = regexp.MustCompile(`(?m)^(secret|api-key):[ \t]+#\S+\r?$`)
	settingLine    = regexp.MustCompile(`(?m)^([a-z-]+):[ \t].*`)
)

// typingErrors are lines that people paste or type, and YAML does not accept.
var typingErrors = []struct {
	line   *regexp.Regexp
	remedy string
}{
	{regexp.MustCompile("^\\s*(```|~~~)"), "is a Markdown fence; delete it"},
	{regexp.MustCompile(`^\s*([\w-]+:?)?[\x{a0}\x{2007}\x{202f}\x{3000}]`), "has a no-break or wide space, as copied from a web page; type a plain space instead"},
	{regexp.MustCompile(`^(export )?[\w-]+[ \t]*=`), "has = after the name; write a colon and a space instead, as in `ctx: 8192`"},
	{regexp.MustCompile(`^[\w-]+:\S`), "has no space after the colon; add one, as in `ctx: 8192`"},
}

// explainYAML adds the line or the setting to a syntax error, as in "listen: [::]:9494" or "allow-host: *".
func explainYAML(text string, err error) error {
	for i, line := range strings.Split(text, "\n") {
		for _, typo := range typingErrors {
			if typo.line.MatchString(line) { // it is not quoted, because it may hold a secret
				return fmt.Errorf("line %d %s", i+1, typo.remedy)
			}
		}
	}
	for _, m := range settingLine.FindAllStringSubmatch(text, -1) {
		line := strings.TrimSpace(m[0])
		if yaml.Unmarshal([]byte(line), new(any)) != nil && !strings.HasSuffix(line, ",") && !strings.HasSuffix(line, "[") {
			if strings.Contains(line, `"`) && strings.Contains(line, `\`) {
				return fmt.Errorf("%s: a backslash between double quotes is an escape in YAML; put the value in single quotes", m[1])
			}
			return fmt.Errorf("%s: the value is not valid YAML; put it in quotes", m[1])
		}
	}
	return err
}

// aliased is what a node of YAML stands for.
func aliased(n *yaml.Node) *yaml.Node {
	if n.Kind == yaml.AliasNode {
		return n.Alias
	}
	return n
}
