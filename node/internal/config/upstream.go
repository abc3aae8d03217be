package config

import (
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"tandem/node/internal/contract"
)

// upstreamsMax bounds the servers of one node, and so its reports.
const upstreamsMax = 32

// Upstream is one server of --upstream, with its key and its declared replicas.
type Upstream struct {
	Name string
	URL  string // without /v1
	Key  string
	// Replicas maps its models to the models that they are replicas of; "" is its only model.
	Replicas map[string]string
}

var upstreamName = regexp.MustCompile(`^[A-Za-z0-9][\w-]{0,31}$`)

func upstreamOption() option {
	o := list("upstream", "NAME=URL", "running server whose models the cluster serves as NAME/MODEL: vLLM, SGLang, llama-server, Ollama, LM Studio or another OpenAI-compatible one",
		"a name of up to 32 letters, digits, - and _, then = and an http or https URL, as in mac=http://mac.local:11434",
		anyText, func(c *Config) *[]string { return &c.Upstreams })
	set := o.set
	o.set = func(c *Config, v string) error { // a refused URL may have a password, so it is not kept to be shown
		if _, err := parseUpstream(v); err != nil {
			return err
		}
		return set(c, v)
	}
	return o
}

func upstreamKeyOption() option {
	return list("upstream-key", "NAME=KEY", "API key of an upstream server; it stays on this node", "the name of an --upstream, then = and printable ASCII characters without spaces",
		checkUpstreamKey, func(c *Config) *[]string { return &c.UpstreamKeys })
}

func upstreamReplicaOption() option {
	return list("upstream-replica", "NAME[/MODEL]=MODEL", "declare a model of an upstream server a replica of another model, or of a new name; /MODEL may be omitted if the server has only one",
		"an upstream's model, then = and a model name, as in mac/qwen3:8b=qwen3", checkUpstreamReplica, func(c *Config) *[]string { return &c.UpstreamReplicas })
}

func parseUpstream(v string) (Upstream, error) {
	name, address, ok := strings.Cut(v, "=")
	if !ok || !upstreamName.MatchString(name) || !contract.ValidModelName(name) {
		return Upstream{}, errors.New("does not begin with a valid name and =")
	}
	if strings.ContainsAny(address, "@?#") {
		return Upstream{}, errors.New("has a user, a query or a fragment; give a key with --upstream-key")
	}
	u, err := url.Parse(address)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" {
		return Upstream{}, errors.New("has no http or https URL")
	}
	if port, err := strconv.ParseUint(u.Port(), 10, 16); u.Port() != "" && (err != nil || port == 0) {
		return Upstream{}, errors.New("has a port out of range")
	}
	path := strings.TrimSuffix(strings.TrimRight(u.EscapedPath(), "/"), "/v1")
	return Upstream{Name: name, URL: u.Scheme + "://" + strings.ToLower(u.Host) + path}, nil
}

func checkUpstreamKey(v string) error {
	name, key, _ := strings.Cut(v, "=")
	if !upstreamName.MatchString(name) || key == "" || strings.ContainsFunc(key, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return errors.New("is not NAME=KEY")
	}
	return nil
}

func checkUpstreamReplica(v string) error {
	if from, to, _ := strings.Cut(v, "="); !contract.ValidModelName(from) || !contract.ValidModelName(to) {
		return errors.New("is not two model names joined by =")
	}
	return nil
}

// UpstreamServers joins Upstreams, UpstreamKeys and UpstreamReplicas.
func (c *Config) UpstreamServers() ([]Upstream, error) {
	var all []Upstream
	var faults []error
	find := func(name string) int {
		return slices.IndexFunc(all, func(u Upstream) bool { return strings.EqualFold(u.Name, name) })
	}
	for _, v := range c.Upstreams {
		switch u, err := parseUpstream(v); {
		case err != nil: // LoadConfig has named it
		case find(u.Name) < 0:
			all = append(all, u)
		case all[find(u.Name)].URL != u.URL:
			faults = append(faults, fmt.Errorf("--upstream: the name %q is given twice; allowed: one name for each server, and --upstream-replica to share a model name", u.Name))
		}
	}
	if len(all) > upstreamsMax {
		faults = append(faults, fmt.Errorf("--upstream: there are %d servers; allowed: %d on one node", len(all), upstreamsMax))
	}
	for _, v := range c.UpstreamKeys {
		name, key, _ := strings.Cut(v, "=")
		if i := find(name); i >= 0 {
			all[i].Key = key
		} else if checkUpstreamKey(v) == nil { // the name may be part of a key, so it is not shown
			faults = append(faults, errors.New("--upstream-key: (hidden): does not begin with the name of an --upstream; allowed: NAME=KEY"))
		}
	}
	for _, v := range c.UpstreamReplicas {
		from, to, _ := strings.Cut(v, "=")
		name, model, _ := strings.Cut(strings.TrimSuffix(from, ":latest"), "/")
		switch i := find(name); {
		case checkUpstreamReplica(v) != nil:
		case i < 0:
			faults = append(faults, fmt.Errorf("--upstream-replica: %q: this node has no upstream %q; allowed: the name of an --upstream", v, name))
		case all[i].Replicas[model] != "" && all[i].Replicas[model] != to:
			faults = append(faults, fmt.Errorf("--upstream-replica: %q: %s is already a replica of %s; allowed: one model", v, from, all[i].Replicas[model]))
		case all[i].Replicas == nil:
			all[i].Replicas = map[string]string{model: to}
		default:
			all[i].Replicas[model] = to
		}
	}
	return all, errors.Join(faults...)
}

// OnlyUpstreams reports whether the node has upstream servers and no --model. It then loads and
// downloads nothing by itself.
func (c *Config) OnlyUpstreams() bool { return len(c.Upstreams) > 0 && len(c.Models) == 0 }
