package worker

import (
	"cmp"
	"context"
	"errors"
	"sync"

	"tandem/node/engine"
)

// vocab answers from a table; only Tokenize calls a worker.
type vocab struct {
	*engine.VocabTable
	config Config
	path   string
	first  *process

	mu     sync.Mutex
	spare  *process // replaces a lost one, without weights
	closed bool
}

func (v *vocab) launch() (*process, *response, error) {
	return launch(context.Background(), v.config, gpuCallLimit*v.config.StallTime, &request{Op: opOpenReader, Text: v.path})
}

// running returns a worker that has the vocabulary.
func (v *vocab) running() (_ *process, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.closed {
		return nil, engine.ErrClosed
	}
	if p := cmp.Or(v.spare, v.first); p.err(false) == nil {
		return p, nil
	}
	if v.spare != nil {
		v.spare.close()
	}
	v.spare, _, err = v.launch()
	return v.spare, err
}

// call repeats a request whose worker is lost.
func (v *vocab) call(q *request) (*response, error) {
	const attempts = 3
	for attempt := 1; ; attempt++ {
		p, err := v.running()
		if err != nil {
			return new(response), err
		}
		r, err := p.callSide(gpuCallLimit*v.config.StallTime, q)
		if _, lost := errors.AsType[*engine.CrashError](err); !lost || attempt == attempts {
			return r, err
		}
	}
}

func (v *vocab) Tokenize(text string, special bool) ([]engine.Token, error) {
	r, err := v.call(&request{Op: opTokenize, Text: text, Special: special})
	if err == nil && r.Tokens == nil {
		return []engine.Token{}, nil // [] in JSON, as with the embedded engine
	}
	return r.Tokens, err
}

func (v *vocab) close() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.closed = true
	v.first.close()
	if v.spare != nil {
		v.spare.close()
	}
}

type reader struct {
	vocab *vocab
	info  *engine.Info
}

func (r reader) Vocab() engine.Vocab  { return r.vocab }
func (r reader) ChatTemplate() string { return r.info.ChatTemplate }
func (r reader) ContextTrain() int    { return r.info.ContextTrain }
func (r reader) Pooled() bool         { return r.info.Pooled }
func (r reader) Close()               { r.vocab.close() }
