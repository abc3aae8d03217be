package worker

import (
	"errors"

	"tandem/node/engine"
)

func (b *backend) DecodeFront(batch *engine.Batch, cut int, data []byte) error {
	return b.noteRange(b.transfer(&request{Op: opFront, Batch: batch, To: cut}, nil, data))
}

func (b *backend) DecodeBack(batch *engine.Batch, cut int, data []byte) error {
	b.inRange = true
	return b.noteRange(b.transfer(&request{Op: opBack, Batch: batch, To: cut}, data, nil))
}

// noteRange keeps later loads of the model from repeating a step that has ended the worker.
func (b *backend) noteRange(err error) error {
	if crash, lost := errors.AsType[*engine.CrashError](err); lost && crash.InFlight && crash.Kind != engine.CrashKilled {
		b.driver.rangeFaults.Store(b.vocab.path, "the engine failed in a range of layers ("+crash.Detail+")")
	}
	return err
}

// withdrawRanges applies what noteRange has recorded.
func (b *backend) withdrawRanges() {
	if why, failed := b.driver.rangeFaults.Load(b.vocab.path); failed {
		b.info.Ranges = nil
		b.info.NoRanges = why.(string)
	}
}
