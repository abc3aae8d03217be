// Package simulation runs random households of real nodes through random faults, in virtual time,
// and checks invariants during the run and after healing. README.md lists both.
package simulation

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
)

// Scenario is a household and what happens to it. It repeats the schedule of a run, but not the
// interleaving of its goroutines.
type Scenario struct {
	Keys      bool       `json:"keys,omitempty"` // the API needs a key
	Machines  []Machine  `json:"machines"`       // the first one never sleeps by itself
	Models    []Model    `json:"models"`
	Upstreams []Upstream `json:"upstreams,omitempty"`
	Habits    []Habit    `json:"habits,omitempty"`
	Cables    []Cable    `json:"cables,omitempty"`
	Steps     []Step     `json:"steps"`
}

// Machine is one computer. Sizes are scaled down: see layerMiB.
type Machine struct {
	Name         string  `json:"name"`
	MemoryMiB    int64   `json:"memory_mib"`
	GPUMiB       int64   `json:"gpu_mib,omitempty"` // beyond what its driver keeps free
	StepMs       int     `json:"step_ms"`           // of decoding on the CPU
	LoadSeconds  int     `json:"load_seconds"`
	Gigabits     float64 `json:"gigabits"`
	SleepMinutes int     `json:"sleep_minutes,omitempty"` // --sleep-after
	Flags        string  `json:"flags,omitempty"`
	Late         bool    `json:"late,omitempty"`     // it joins with a step, not at the beginning
	Inherits     bool    `json:"inherits,omitempty"` // it has no --api-key, and accepts that of its peers
	Shares       bool    `json:"shares,omitempty"`   // its engine can share a prefill
}

// Model is a name in the registry, or that of imported files.
type Model struct {
	Name     string   `json:"name"`
	Layers   int      `json:"layers"`
	Embedder bool     `json:"embedder,omitempty"`
	Whole    bool     `json:"whole,omitempty"`    // its prefix cache consists of whole-sequence states
	Heavy    bool     `json:"heavy,omitempty"`    // its memory is weights instead of KV, so its file is large
	Imported bool     `json:"imported,omitempty"` // it exists only after an Import
	On       []string `json:"on"`                 // the machines that pull it at the beginning
}

// Upstream is another inference server. All are replicas of one model.
type Upstream struct {
	Name        string  `json:"name"`
	On          string  `json:"on"` // the machine whose node forwards to it
	PrefillRate float64 `json:"prefill_rate"`
	TokenMs     int     `json:"token_ms"`
	VLLM        bool    `json:"vllm,omitempty"` // it can continue another's response
}

// Step is one event.
type Step struct {
	AfterMs  int64  `json:"after_ms"` // since the step before
	Do       Action `json:"do"`
	Node     string `json:"node,omitempty"` // the machine that it happens to, or that gets the request
	Model    string `json:"model,omitempty"`
	Fallback string `json:"fallback,omitempty"` // with Model, the list of an alias
	From     string `json:"from,omitempty"`     // the machine that is cloned, allowed to upgrade, or faulty
	Upstream string `json:"upstream,omitempty"`
	Value    int64  `json:"value,omitempty"` // see the Action
	// FullDisk runs a command while its node can write no file, and then restarts that node alone.
	FullDisk bool `json:"full_disk,omitempty"`
}

// Action is what a Step does. One that is not possible when its time comes is skipped.
type Action string

// Requests. Value seeds the prompt.
const (
	Ask      Action = "ask"
	Abandon  Action = "abandon" // the client leaves early
	AskAlias Action = "ask-alias"

	AskUpstreams     Action = "ask-upstreams"
	AbandonUpstreams Action = "abandon-upstreams"
)

func (a Action) isRequest() bool {
	return a == Ask || a == Abandon || a == AskAlias || a == AskUpstreams || a == AbandonUpstreams
}

// Faults of upstreams, and their end.
const (
	UnplugUpstream Action = "unplug-upstream"
	FailUpstream   Action = "fail-upstream" // it answers with 500
	MendUpstream   Action = "mend-upstream"
)

// Faults of machines, and their ends.
const (
	Kill      Action = "kill"
	CutPower  Action = "cut-power"
	Shutdown  Action = "shutdown"
	Start     Action = "start"     // also the first start of a late machine
	Reinstall Action = "reinstall" // loses power if it runs, and starts with an empty data directory
	Freeze    Action = "freeze"
	Thaw      Action = "thaw"
	Unplug    Action = "unplug"
	SlowLink  Action = "slow-link" // Value is in Mbit/s
	MendLink  Action = "mend-link"
	FillDisk  Action = "fill-disk"
	FreeDisk  Action = "free-disk"
	SetClock  Action = "set-clock" // Value is the offset in seconds
	Suspend   Action = "suspend"   // unannounced; nodes with SleepMinutes also sleep by themselves
	Resume    Action = "resume"
)

// Copies and replacements of a data directory. Each replacement stops the node and starts it again.
const (
	Snapshot      Action = "snapshot"       // of a stopped node, it is a backup
	RollBack      Action = "roll-back"      // to the last Snapshot; loses power if it runs
	RestoreModels Action = "restore-models" // only the directory "models" of the last Snapshot
	LoseVolume    Action = "lose-volume"    // starts with an empty data directory
	MountVolume   Action = "mount-volume"   // starts with the one that it had before LoseVolume
	Clone         Action = "clone"          // a late machine starts with a copy of From, without node-id
)

// What the owner does at one machine, without the cluster.
const (
	Import       Action = "import"        // a new file; the node may be stopped
	RestartAlone Action = "restart-alone" // with the cable out; Value 1 kills it
)

// Commands of the owner.
const (
	Pause      Action = "pause"
	Unpause    Action = "unpause"
	Drain      Action = "drain"
	Undrain    Action = "undrain"
	SetRole    Action = "set-role" // Value indexes roles
	Pin        Action = "pin"      // Value is the number of replicas
	Unpin      Action = "unpin"
	Unload     Action = "unload"
	TryLayouts Action = "try-layouts"
	Pull       Action = "pull"
	PullAll    Action = "pull-all"
	Update     Action = "update" // publishes a new file under the name, and pulls it
	Delete     Action = "delete" // on all nodes
	Remove     Action = "remove" // on this node
	Recover    Action = "recover"
	Set        Action = "set" // Value is slo_ttft_ms
	CreateKey  Action = "create-key"
	DeleteKey  Action = "delete-key" // the oldest one
	Rotate     Action = "rotate-secret"
	SetAlias   Action = "set-alias" // Value is the wait in seconds
	Unalias    Action = "unalias"
)

var roles = []string{"auto", "hybrid", "prefill", "decode"}

// Parse reads a saved scenario.
func Parse(data []byte) (s Scenario, err error) {
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.DisallowUnknownFields()
	err = decoder.Decode(&s)
	return s, err
}

// String is the JSON that Parse reads, with one line for each machine, model and step.
func (s Scenario) String() string {
	return fmt.Sprintf("{\n\"keys\": %v,\n\"machines\": %s,\n\"models\": %s,\n\"upstreams\": %s,\n\"habits\": %s,\n\"cables\": %s,\n\"steps\": %s\n}\n",
		s.Keys, lines(s.Machines), lines(s.Models), lines(s.Upstreams), lines(s.Habits), lines(s.Cables), lines(s.Steps))
}

func lines[T any](items []T) string {
	if len(items) == 0 {
		return "null"
	}
	var all []string
	for _, item := range items {
		text, _ := json.Marshal(item) // plain structs always encode
		all = append(all, "  "+string(text))
	}
	return "[\n" + strings.Join(all, ",\n") + "\n]"
}
