package trial

import (
	"context"

	"tandem/internal/capacity"
)

// LayoutRunner is the node behind the route of `tandem bench --layouts`.
type LayoutRunner interface {
	// PlanLayouts says what TryLayouts would do, and changes nothing. A model of "" is the default one.
	PlanLayouts(ctx context.Context, model string) (LayoutReport, error)
	// TryLayouts calls progress with the report so far. It has ended the trial when it returns.
	TryLayouts(ctx context.Context, model string, progress func(LayoutReport)) (LayoutReport, error)
}

// LayoutReport describes a trial of a model's layouts. It has no prompts and no addresses, and so suits a bug tracker.
type LayoutReport struct {
	Model string `json:"model"`
	// RunsOn is the id of the node that serves the model, if that is another one. Ask that; all else is empty.
	RunsOn string `json:"runs_on,omitempty"`

	Architecture string `json:"architecture,omitempty"`
	Quantization string `json:"quantization,omitempty"`
	Bytes        int64  `json:"bytes,omitempty"`
	Version      string `json:"version,omitempty"` // of tandem
	Engine       string `json:"engine,omitempty"`

	// Each layout reads a conversation of Depth tokens, and then takes turns of Prompt and Response tokens.
	Depth    int `json:"depth,omitempty"`
	Prompt   int `json:"prompt_tokens,omitempty"`
	Response int `json:"response_tokens,omitempty"`

	Seconds float64     `json:"expected_seconds,omitempty"`
	Layouts []LayoutRow `json:"layouts,omitempty"` // the first is the one in use

	Step    string  `json:"step,omitempty"` // what it does now
	Share   float64 `json:"share"`          // that is done
	Outcome string  `json:"outcome,omitempty"`
	// Interrupted says that it ended early, and that the layout in use stays.
	Interrupted bool `json:"interrupted,omitempty"`
}

// LayoutRow is one layout of a LayoutReport.
type LayoutRow struct {
	Layout    string   `json:"layout"`
	Devices   []string `json:"devices"`
	CopyBytes int64    `json:"copy_bytes,omitempty"` // at most, to other machines
	// Predicted is for a short context, and zero for a layout that cannot be predicted.
	Predicted capacity.Rates `json:"predicted,omitzero"`
	Measured  capacity.Rates `json:"measured,omitzero"`
	// TurnSeconds is the wait for a turn of the model's workload, with what the layout costs the prefix
	// cache and concurrent requests.
	TurnSeconds float64 `json:"turn_seconds,omitempty"`
	Problem     string  `json:"problem,omitempty"`
	Kept        bool    `json:"kept,omitempty"`
}
