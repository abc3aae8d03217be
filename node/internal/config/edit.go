package config

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// EditYAML gives a setting of a config file new values, or without any removes it. Comments and
// the other settings stay.
func EditYAML(data []byte, name string, values []string) ([]byte, error) {
	before, err := ReadYAML(data)
	if err != nil {
		return nil, err
	}
	edited, err := editText(decodeText(data), name, values)
	if err != nil {
		return nil, err
	}
	// The encoder does not reproduce all YAML, such as a key without a name, or an alias of the old value.
	after, err := ReadYAML(edited)
	isSet := slices.Equal(after[name], values)
	delete(before, name)
	delete(after, name)
	if err != nil || !isSet || !maps.EqualFunc(before, after, slices.Equal) {
		return nil, fmt.Errorf("%s cannot be changed without changing the meaning of other lines; edit the file by hand", name)
	}
	return edited, nil
}

func editText(text, name string, values []string) ([]byte, error) {
	var document yaml.Node
	if err := yaml.Unmarshal([]byte(text), &document); err != nil {
		return nil, err
	}
	var out bytes.Buffer
	if len(document.Content) == 0 || document.Content[0].Kind != yaml.MappingNode {
		out.WriteString(commentsOf(text)) // the parser drops those of a file without settings
		document = yaml.Node{Kind: yaml.DocumentNode, Content: []*yaml.Node{{Kind: yaml.MappingNode}}}
	}
	settings := document.Content[0]
	setValues(settings, name, values)
	if len(settings.Content) == 0 {
		return []byte(commentsOf(text)), nil
	}
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	err := encoder.Encode(&document)
	return out.Bytes(), err
}

func commentsOf(text string) (comments string) {
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, "#") {
			comments += strings.TrimRight(line, "\r\n") + "\n"
		}
	}
	return comments
}

// setValues changes a mapping, whose content is keys and values in turn.
func setValues(settings *yaml.Node, name string, values []string) {
	at := 0
	for at < len(settings.Content) && settings.Content[at].Value != name {
		at += 2
	}
	if at == len(settings.Content) {
		settings.Content = append(settings.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: name}, &yaml.Node{})
	}
	if len(values) == 0 {
		if comment := settings.Content[at].HeadComment; comment != "" { // it may be about the whole file
			settings.HeadComment = strings.TrimSpace(settings.HeadComment + "\n" + comment)
		}
		settings.Content = slices.Delete(settings.Content, at, at+2)
		return
	}
	value := &yaml.Node{Kind: yaml.SequenceNode}
	for _, v := range values {
		value.Content = append(value.Content, &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Style: yaml.DoubleQuotedStyle, Value: v})
	}
	if len(values) == 1 {
		value = value.Content[0]
		value.LineComment = settings.Content[at+1].LineComment
	}
	settings.Content[at+1] = value
}
