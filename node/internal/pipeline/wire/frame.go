// Package wire is the protocol between the head of a pipeline and its stages. Frames travel
// in a ring, from the head through all stages and back. Each stage also has a control stream
// to the head. See docs/wire.md.
package wire

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"time"

	"tandem/node/engine"
	"tandem/xfer"
)

// Op is what a frame asks of every stage.
type Op string

// The operations. Positions are [From, To).
const (
	OpStep    Op = "step"    // compute a batch; the last stage samples
	OpRemove  Op = "remove"  // drop the positions of Seq starting at From
	OpCopy    Op = "copy"    // make Seq hold the first To positions of Source
	OpExport  Op = "export"  // put positions of Seq into the prefix cache, for request Handle
	OpRestore Op = "restore" // append positions from the prefix cache; the restore ends at End
	OpRelease Op = "release" // free the request or sampler Handle
	OpFlush   Op = "flush"   // nothing; its return shows that earlier frames were applied

	OpSnapshot Op = "snapshot" // name the recurrent state of Seq State, and free snapshot Handle
	OpRewind   Op = "rewind"   // return Seq to snapshot State at To, or to that checkpoint of request Handle
	OpSave     Op = "save"     // put snapshot State into the prefix cache, for request Handle
	OpLookup   Op = "lookup"   // lower To to a checkpoint of request Handle, and End to its cached rows
)

// Frame is one operation. All stages apply frames in the same order.
type Frame struct {
	Op Op `json:"op"`
	// ID is set if the frame must return to the head.
	ID uint64 `json:"id,omitempty"`
	// Discard, with OpRelease, deletes the blocks that the request has stored.
	Discard bool `json:"discard,omitempty"`
	// Fault is set by the stage at which the operation failed. Later stages skip it.
	Fault *Fault `json:"fault,omitempty"`

	Handle uint64       `json:"handle,omitempty"`
	Seq    engine.SeqID `json:"seq,omitempty"`
	Source engine.SeqID `json:"source,omitempty"`
	From   int          `json:"from,omitempty"`
	To     int          `json:"to,omitempty"`
	End    int          `json:"end,omitempty"`

	State     uint64 `json:"state,omitempty"`
	Transient bool   `json:"transient,omitempty"` // see engine.Checkpoint
	// Whole makes OpSnapshot and OpRewind mean a whole-sequence state. Only sparse stages get it.
	Whole bool `json:"whole,omitempty"`

	Tokens []engine.Token `json:"tokens,omitempty"`
	Pos    []int32        `json:"pos,omitempty"`
	Seqs   []engine.SeqID `json:"seqs,omitempty"`
	Draws  []Draw         `json:"draws,omitempty"`
	// These are the fields of engine.Step, for a last stage with a multi-token prediction head.
	Predict      int           `json:"predict,omitempty"`
	PredictTime  time.Duration `json:"predict_ns,omitempty"`
	PredictFault *Fault        `json:"predict_fault,omitempty"`
	// Image is set if a sequence of the step has images. Tokens may then hold placeholders.
	Image *engine.ImageInput `json:"image,omitempty"`
	// Activations has one row per token between two stages, and for a tile also before the first.
	// Between sparse stages, the rows of a tile precede the others.
	Activations []float32 `json:"-"`
}

// Draw is an engine.Draw whose sampler lives on the last stage.
type Draw struct {
	Entry   int             `json:"entry"`
	Drafts  int             `json:"drafts,omitempty"`
	Sampler uint64          `json:"sampler"`
	Outputs []engine.Output `json:"outputs,omitempty"`
	Fault   *Fault          `json:"fault,omitempty"`

	Predicted []engine.Token `json:"predicted,omitempty"`
}

// Fault is an error of one operation, which the pipeline survives.
type Fault struct {
	Message   string `json:"message"`
	Grammar   bool   `json:"grammar,omitempty"`
	NotFinite bool   `json:"not_finite,omitempty"`
}

// FaultOf encodes an error, which may be nil.
func FaultOf(err error) *Fault {
	if err == nil {
		return nil
	}
	if g, ok := errors.AsType[*engine.GrammarError](err); ok {
		return &Fault{Message: g.Reason, Grammar: true}
	}
	return &Fault{Message: err.Error(), NotFinite: errors.Is(err, engine.ErrNotFinite)}
}

// Err reverses FaultOf.
func (f *Fault) Err() error {
	switch {
	case f == nil:
		return nil
	case f.NotFinite:
		return engine.ErrNotFinite
	case f.Grammar:
		return &engine.GrammarError{Reason: f.Message}
	}
	return errors.New(f.Message)
}

// Limits are what a receiver accepts.
type Limits struct {
	Batch, Context, Sequences, Vocab int
	Width                            int  // activations per token; 0 on the first stage and the head
	TileWidth                        int  // likewise, of an image tile; 0 on the head
	Images                           bool // steps may have Image
	Opaque                           bool // activations may be the bits of other types
}

// ActivationsMax keeps a step within one message of the peer link, in bytes.
const ActivationsMax = xfer.MessageMax / 2

// headerMax covers a full batch of sampled tokens with all their alternatives.
const headerMax = 4 << 20

// FrameBytes is the size of the largest valid frame.
func (l Limits) FrameBytes() int { return 4 + headerMax + 4*l.Batch*max(l.Width, l.TileWidth) }

// Encode returns the length of the JSON header as a little-endian uint32, the header, and the
// activations as little-endian float32.
func (f *Frame) Encode() ([]byte, error) {
	header, err := json.Marshal(f)
	if err != nil {
		return nil, err
	}
	data := make([]byte, 0, 4+len(header)+4*len(f.Activations))
	data = append(binary.LittleEndian.AppendUint32(data, uint32(len(header))), header...)
	for _, v := range f.Activations {
		data = binary.LittleEndian.AppendUint32(data, math.Float32bits(v))
	}
	return data, nil
}

// Decode parses and validates a frame. An error means that the sender broke the protocol.
// Non-finite activations may come from an overflow in one request, so they only set Fault.
func Decode(data []byte, l Limits) (*Frame, error) {
	if len(data) < 4 || binary.LittleEndian.Uint32(data) > uint32(min(len(data)-4, headerMax)) {
		return nil, fmt.Errorf("a pipeline frame of %d bytes has an invalid header length", len(data))
	}
	f, end := &Frame{}, 4+binary.LittleEndian.Uint32(data)
	if err := json.Unmarshal(data[4:end], f); err != nil {
		return nil, fmt.Errorf("pipeline frame header: %w", err)
	}
	if err := f.check(l); err != nil {
		return nil, fmt.Errorf("pipeline frame %.16q: %w", f.Op, err)
	}
	if f.Image.IsTile() {
		l.Width = l.TileWidth
	}
	payload, values := data[end:], len(f.Tokens)*l.Width
	if f.Fault != nil {
		values = 0
	}
	if len(payload) != 4*values {
		return nil, fmt.Errorf("a pipeline frame has %d bytes of activations; its %d tokens need %d", len(payload), len(f.Tokens), 4*values)
	}
	const exponent = 0xff << 23
	f.Activations = make([]float32, values)
	for i := range f.Activations {
		bits := binary.LittleEndian.Uint32(payload[4*i:])
		if bits&exponent == exponent && !l.Opaque {
			f.Fail(fmt.Errorf("a stage sent a non-finite activation for position %d: %w", f.Pos[i/l.Width], engine.ErrNotFinite))
			break
		}
		f.Activations[i] = math.Float32frombits(bits)
	}
	return f, nil
}

// Fail marks the frame as failed.
func (f *Frame) Fail(err error) { f.Fault, f.Activations = FaultOf(err), nil }

func (f *Frame) check(l Limits) (err error) {
	within := func(field string, value, low, high int) {
		if err == nil && (value < low || value > high) {
			err = fmt.Errorf("%s is %d; allowed are %d to %d", field, value, low, high)
		}
	}
	n := len(f.Tokens)
	switch f.Op {
	case OpStep:
		within("the number of tokens", n, 1, l.Batch)
	case OpRemove, OpCopy, OpExport, OpRestore, OpRelease, OpFlush, OpSnapshot, OpRewind, OpSave, OpLookup:
		within("the number of tokens", n, 0, 0)
	default:
		return errors.New("unknown operation")
	}
	within("seq", int(f.Seq), 0, l.Sequences-1)
	within("source", int(f.Source), 0, l.Sequences-1)
	within("from", f.From, 0, l.Context)
	within("to", f.To, 0, l.Context)
	within("end", f.End, 0, l.Context)
	within("the number of positions", len(f.Pos), n, n)
	within("the number of sequence ids", len(f.Seqs), n, n)
	within("the number of draws", len(f.Draws), 0, l.Sequences)
	within("predict", f.Predict, 0, engine.PredictMax)
	within("predict_ns", int(f.PredictTime), 0, math.MaxInt)
	for i := 0; i < n && err == nil; i++ {
		if f.Image == nil || !engine.IsPlaceholder(f.Tokens[i]) {
			within("a token", int(f.Tokens[i]), 0, l.Vocab-1)
		}
		within("a position", int(f.Pos[i]), 0, l.Context-1)
		within("a sequence id", int(f.Seqs[i]), 0, l.Sequences-1)
	}
	if f.Image != nil && err == nil {
		if !l.Images || f.Op != OpStep {
			return errors.New("it cannot have images")
		}
		f.checkImage(l, within)
	}
	for _, d := range f.Draws {
		within("entry", d.Entry, 0, n-1)
		within("drafts", d.Drafts, 0, n-1-d.Entry)
		within("the number of outputs", len(d.Outputs), 0, d.Drafts+1)
		for _, out := range d.Outputs {
			within("a sampled token", int(out.Token), 0, l.Vocab-1)
		}
		within("the number of predicted tokens", len(d.Predicted), 0, f.Predict)
		for _, t := range d.Predicted {
			within("a predicted token", int(t), 0, l.Vocab-1)
		}
	}
	return err
}

func (f *Frame) checkImage(l Limits, within func(field string, value, low, high int)) {
	const mropePlanes = 4
	in, n := f.Image, len(f.Tokens)
	positions := n
	if in.IsTile() {
		if len(in.Pos) > n {
			positions *= mropePlanes
		}
		within("the number of draws of a tile", len(f.Draws), 0, 0)
		for _, seq := range f.Seqs {
			within("a sequence id of a tile", int(seq), int(f.Seqs[0]), int(f.Seqs[0]))
		}
	} else {
		within("the number of image tokens", len(in.Tokens), n, n)
	}
	within("the number of image positions", len(in.Pos), positions, positions)
	for _, t := range in.Tokens {
		within("an image token", int(t), 0, l.Vocab-1)
	}
	for _, pos := range in.Pos {
		within("an image position", int(pos), 0, math.MaxInt32)
	}
}

// Write sends a frame as one message.
func Write(w io.Writer, f *Frame) error {
	data, err := f.Encode()
	if err != nil {
		return err
	}
	return xfer.WriteMessage(w, data)
}

// Read receives a frame and validates it as Decode does.
func Read(r io.Reader, l Limits) (*Frame, error) {
	data, err := xfer.ReadMessage(r, l.FrameBytes())
	if err != nil {
		return nil, err
	}
	return Decode(data, l)
}
