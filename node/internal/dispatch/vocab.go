package dispatch

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
	"tandem/xfer"
)

// serviceVocab tokenizes for a node that has no engine for a model.
const serviceVocab = "vocab"

const vocabTimeout = time.Minute

// vocabCall asks for the vocabulary's table, or for the tokens of a text.
type vocabCall struct {
	Model   string `json:"model"`
	Digest  string `json:"digest"`
	Table   bool   `json:"table,omitempty"`
	Text    []byte `json:"text,omitempty"`
	Special bool   `json:"special,omitempty"`
}

type vocabReply struct {
	Refused *contract.Error    `json:"refused,omitempty"`
	Table   *engine.VocabTable `json:"table,omitempty"`
	Tokens  []engine.Token     `json:"tokens"`
}

// VocabServices are the peers' side of PeerVocab.
func (tk *Tokenizer) VocabServices() map[string]xfer.Handler {
	return map[string]xfer.Handler{serviceVocab: func(ctx context.Context, s *xfer.Stream) error {
		var c vocabCall
		if err := rpc.ReadJSON(s, rpc.RequestMax, &c); err != nil {
			return err
		}
		reply, err := tk.serveVocab(ctx, c)
		reply.Refused = rpc.AsAPIError(c.Model, err)
		return rpc.WriteJSON(s, reply)
	}}
}

func (tk *Tokenizer) serveVocab(ctx context.Context, c vocabCall) (reply vocabReply, err error) {
	tk.env.Running.Touch() // a request is likely to follow
	m, err := tk.runner.ResolveLocal(c.Model, c.Digest)
	if err == nil {
		_, err = tk.runner.Drivers.EngineFor(m.Model) // never ask a third node
	}
	if err != nil {
		return reply, err
	}
	v, err := tk.runner.Vocabs.Open(ctx, m)
	if err != nil {
		return reply, err
	}
	defer tk.runner.Vocabs.Release(v)
	if c.Table {
		reply.Table = engine.NewVocabTable(v.Prompt.Vocab)
	} else {
		reply.Tokens, err = v.Prompt.Vocab.Tokenize(string(c.Text), c.Special)
	}
	return reply, err
}

// PeerVocab is a runner.PeerVocab.
func (tk *Tokenizer) PeerVocab(m reports.Target, unsupported error) (engine.Vocab, error) {
	v := &peerVocab{dispatcher: tk.dispatcher, model: m, unsupported: unsupported}
	reply, err := v.ask(vocabCall{Table: true})
	if err != nil {
		return nil, err
	}
	v.VocabTable = reply.Table
	return v, v.Validate()
}

type peerVocab struct {
	*engine.VocabTable
	dispatcher  *Dispatcher
	model       reports.Target
	unsupported error
	preferred   atomic.Int32 // index of the peer that answered last
}

func (v *peerVocab) Tokenize(text string, special bool) ([]engine.Token, error) {
	reply, err := v.ask(vocabCall{Text: []byte(text), Special: special})
	return reply.Tokens, err
}

// ask tries the peers that run the model on a stock engine.
func (v *peerVocab) ask(c vocabCall) (vocabReply, error) {
	dp, err := v.dispatcher, v.unsupported
	ctx, cancel := context.WithTimeout(dp.env.Requests, vocabTimeout+dp.env.Config.WakeTimeout)
	defer cancel()
	c.Model, c.Digest = v.model.Name, v.model.Digest
	peers, _ := dp.fleet.ByCapability(v.model, runner.CapStock)
	if awake := slices.DeleteFunc(slices.Clone(peers), dp.fleet.Sleepers.Asleep); len(awake) > 0 {
		peers = awake
	}
	first := int(v.preferred.Load())
	for i := range peers {
		var reply vocabReply
		at := (first + i) % len(peers)
		if err = dp.fleet.Sleepers.Call(ctx, peers[at], serviceVocab, c, &reply, numbersMax); err == nil && reply.Refused != nil {
			err = reply.Refused
		}
		if err == nil {
			v.preferred.Store(int32(at))
			return reply, nil
		}
	}
	return vocabReply{}, err
}
