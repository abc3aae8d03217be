package quorum

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// ModelPin keeps a model loaded. It is stored as an entry of State.Pins, which every released
// version replicates, snapshots and merges without reading it. A new command or field would be
// ignored by their state machines, and a new setting refused by their leaders.
type ModelPin struct {
	Model    string
	Replicas int      // 0: one, or one on each of Nodes
	Nodes    []string // short ids of the nodes that it may use; none: any

	serial uint64 // of two entries for one model, the higher counts
}

// modelPinTag begins an entry: "model/1 SERIAL REPLICAS NODE,NODE NAME".
const modelPinTag = "model/1 "

func (p ModelPin) entry() string {
	return fmt.Sprintf("%s%d %d %s %s", modelPinTag, p.serial, p.Replicas, strings.Join(p.Nodes, ","), p.Model)
}

func parseModelPin(entry string) (p ModelPin, ok bool) {
	fields := strings.SplitN(entry, " ", 5)
	if len(fields) != 5 || fields[4] == "" {
		return p, false
	}
	p.serial, _ = strconv.ParseUint(fields[1], 10, 63) // the comparison below refuses what is no number
	p.Replicas, _ = strconv.Atoi(fields[2])
	p.Nodes, p.Model = strings.FieldsFunc(fields[3], func(r rune) bool { return r == ',' }), fields[4]
	return p, p.entry() == entry && p.Replicas >= 0 && p.Replicas <= nodesMax
}

// modelPinEntries are all pins of models, by name and then newest first. Concurrent changes and
// cluster merges can leave several for one model.
func (s State) modelPinEntries() (pins []ModelPin) {
	for _, entry := range s.Pins {
		if p, ok := parseModelPin(entry); ok {
			pins = append(pins, p)
		}
	}
	slices.SortStableFunc(pins, func(a, b ModelPin) int {
		return cmp.Or(cmp.Compare(a.Model, b.Model), cmp.Compare(b.serial, a.serial))
	})
	return pins
}

// ModelPins lists the pin of each pinned model, by name.
func (s State) ModelPins() []ModelPin {
	return slices.CompactFunc(s.modelPinEntries(), func(a, b ModelPin) bool { return a.Model == b.Model })
}

// PrefixPins lists the entries of Pins that are not about models, aliases or API keys.
func (s State) PrefixPins() []string {
	return slices.DeleteFunc(slices.Clone(s.Pins), func(entry string) bool {
		return strings.HasPrefix(entry, modelPinTag) || strings.HasPrefix(entry, aliasTag) || strings.HasPrefix(entry, apiKeyTag)
	})
}

// UnpinModel returns the changes that end a model's pin, to be made in order. The entry that
// counts goes last, so that an older one never applies in between.
func (s State) UnpinModel(model string) (changes []Change) {
	for _, p := range slices.Backward(s.modelPinEntries()) {
		if p.Model == model {
			changes = append(changes, Change{Unpin: p.entry()})
		}
	}
	return changes
}

// PinModel returns the changes that make p its model's pin, to be made in order. The last one
// replaces the former pin atomically.
func (s State) PinModel(p ModelPin) ([]Change, error) {
	changes := s.UnpinModel(p.Model)
	if len(changes) == 0 {
		changes = []Change{{}}
	}
	last := &changes[len(changes)-1]
	former, _ := parseModelPin(last.Unpin)
	p.serial = former.serial + 1
	last.Pin = p.entry()
	if over := len(last.Pin) - nameBytesMax; over > 0 {
		return nil, &InvalidError{Field: "model", Value: p.Model, Allowed: fmt.Sprintf("%d bytes shorter for a pin; use a shorter name or list fewer nodes", over)}
	}
	if _, ok := parseModelPin(last.Pin); !ok {
		return nil, &InvalidError{Field: "pin", Value: last.Pin, Allowed: fmt.Sprintf("a model name, node ids and at most %d replicas", nodesMax)}
	}
	return changes, nil
}
