package wire

import (
	"fmt"

	"tandem/node/models"
)

// Services with which stages fetch their layers during the head's download. Older nodes lack them.
const (
	// ServiceEarly takes an Early. The stage reports its Progress, and replies when it has all bytes. It gets a
	// Call once the model is verified, and replies again when its slice is complete.
	ServiceEarly = "stage/early"
	// ServiceArriving takes an Arriving, and answers with the bytes as one message. That is empty
	// if they have not arrived for a while.
	ServiceArriving = "stage/arriving"
)

// Early names the layers that a node will run.
type Early struct {
	Model models.PeerModel `json:"model"`
	Plan  Plan             `json:"plan"`
	Stage int              `json:"stage"` // index in Plan.Stages
}

// Check validates everything but the layers, which depend on the model.
func (e *Early) Check() error {
	if e.Stage < 0 || e.Stage >= len(e.Plan.Stages) {
		return fmt.Errorf("stage is %d; allowed are 0 to %d", e.Stage, len(e.Plan.Stages)-1)
	}
	return e.Model.Validate()
}

// Arriving asks for a part of a shard that is being downloaded.
type Arriving struct {
	Model string `json:"model"` // digests
	Shard string `json:"shard"`
	From  int64  `json:"from"`
	Bytes int    `json:"bytes"`
	// Head reads the beginning of the shard as the head has peeked at it. The answer is shorter at its end.
	Head bool `json:"head,omitempty"`
}

// Check validates the range.
func (a *Arriving) Check() error {
	if a.From < 0 || a.Bytes < 1 || a.Bytes > models.ChunkBytes {
		return fmt.Errorf("%d bytes from %d on; allowed are 1 to %d from 0 on", a.Bytes, a.From, models.ChunkBytes)
	}
	return nil
}
