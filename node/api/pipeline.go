package api

import (
	"fmt"
	"strings"
)

// Pipeline is a model whose layers run on several nodes. It is immutable once published.
type Pipeline struct {
	Model   string  `json:"model"`
	Head    string  `json:"head"`  // name of the node that schedules its requests
	State   string  `json:"state"` // loading, ready
	Reason  string  `json:"reason"`
	Context int     `json:"context"`
	Slots   int     `json:"slots"`
	Stages  []Stage `json:"stages"`
}

// Stage is the part of a Pipeline that one node runs.
type Stage struct {
	Node        string `json:"node"`
	NodeID      string `json:"node_id"`
	FirstLayer  int    `json:"first_layer"`
	LastLayer   int    `json:"last_layer"` // inclusive
	Device      string `json:"device,omitempty"`
	WeightBytes int64  `json:"weight_bytes,omitempty"`
	MemoryBytes int64  `json:"memory_bytes,omitempty"` // host and GPU, including KV and buffers
	// FetchedBytes of FetchBytes have arrived, while the node fetches its layers.
	FetchedBytes int64 `json:"fetched_bytes,omitempty"`
	FetchBytes   int64 `json:"fetch_bytes,omitempty"`
}

// Header is the value of X-Tandem-Stages, such as "a=0-15, b=16-31"; "" for nil.
func (p *Pipeline) Header() string {
	if p == nil {
		return ""
	}
	parts := make([]string, len(p.Stages))
	for i, s := range p.Stages {
		parts[i] = fmt.Sprintf("%s=%d-%d", s.Node, s.FirstLayer, s.LastLayer)
	}
	return strings.Join(parts, ", ")
}

// PipelineProvider is a Generator that may split models across nodes.
type PipelineProvider interface {
	// Pipeline returns the pipeline that runs a model, or nil.
	Pipeline(digest string) *Pipeline
}
