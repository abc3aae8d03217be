package smoke

import (
	"encoding/json"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"tandem/internal/demo"
)

type object = map[string]any

// withKey returns a client of the node's current process that sends another key.
func (n *node) withKey(key string) *node {
	other := *n.Node
	other.Key = key
	return &node{&other}
}

// call returns the body of a successful response.
func (n *node) call(t *testing.T, path string, body object) []byte {
	t.Helper()
	data, err := n.Call(t.Context(), path, body)
	must(t, err)
	return data
}

func (n *node) chat(t *testing.T, request object) demo.Reply {
	t.Helper()
	reply, err := n.Chat(t.Context(), request)
	must(t, err)
	return reply
}

// textAt returns the string at a path such as "choices.text", or "". Of an array it takes the first element.
func textAt(t *testing.T, data []byte, path string) string {
	t.Helper()
	var value any
	must(t, json.Unmarshal(data, &value))
	for name := range strings.SplitSeq(path, ".") {
		fields, _ := value.(object)
		value = fields[name]
		if list, _ := value.([]any); len(list) > 0 {
			value = list[0]
		}
	}
	text, _ := value.(string)
	return text
}

// metric returns the value of one series, or for a name without labels the sum of all.
func (n *node) metric(t *testing.T, name string) (sum int) {
	t.Helper()
	series := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(name) + `(?:\{.*\})? (\S+)$`)
	for _, match := range series.FindAllSubmatch(n.call(t, "/metrics", nil), -1) {
		value, err := strconv.ParseFloat(string(match[1]), 64)
		must(t, err)
		sum += int(value)
	}
	return sum
}

// counter is a metric with its value before some work.
type counter struct {
	node   *node
	name   string
	before int
}

func (n *node) counter(t *testing.T, name string) counter {
	t.Helper()
	return counter{node: n, name: name, before: n.metric(t, name)}
}

// awaitRise returns the increase once it is at least want. A node may count work after it has responded.
func (c counter) awaitRise(t *testing.T, want int) (got int) {
	t.Helper()
	must(t, c.node.Await(t.Context(), c.name+" rises by "+strconv.Itoa(want), func() (bool, error) {
		got = c.node.metric(t, c.name) - c.before
		return got >= want, nil
	}))
	return got
}

func (c counter) wantRise(t *testing.T, want int) {
	t.Helper()
	if got := c.awaitRise(t, want); got != want {
		t.Fatalf("%s: %s rose by %d, want %d", c.node.Name, c.name, got, want)
	}
}
