package dispatch

import (
	"context"
	"iter"
	"slices"
	"strings"

	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/library"
	"tandem/node/internal/proc"
	"tandem/node/internal/prompt"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
)

// Tokenizer serves the calls that need only the vocabulary and the template of a model.
type Tokenizer struct {
	dispatcher *Dispatcher
	env        *proc.Env
	library    *library.Library
	runner     *runner.Runner
}

// Tokens implements api.TokenIterator. A vocabulary's pieces are Go memory, so they outlive its lease.
func (tk *Tokenizer) Tokens(ctx context.Context, model, text string, o contract.TokenizeOptions) (seq iter.Seq[contract.TextToken], err error) {
	err = tk.withVocab(ctx, model, func(v engine.Vocab) error {
		tokens, err := v.Tokenize(text, o.ParseSpecial)
		if o.AddSpecial && v.AddBOS() {
			tokens = slices.Insert(tokens, 0, v.BOS())
		}
		seq = func(yield func(contract.TextToken) bool) {
			for _, t := range tokens {
				if !yield(contract.TextToken{ID: t, Piece: v.Piece(t, true)}) {
					return
				}
			}
		}
		return err
	})
	return seq, err
}

// Count implements api.Generator.
func (tk *Tokenizer) Count(ctx context.Context, r *contract.Request) (int, error) {
	model, err := tk.library.Names.ResolveReadable(ctx, r.Model)
	if err != nil {
		return 0, rpc.Refusal(r.Model, err)
	}
	images, err := tk.dispatcher.Images.prepareImages(ctx, model, r, 0) // counting needs no context
	if err != nil {
		return 0, rpc.Refusal(r.Model, err)
	}
	u, err := tk.useText(ctx, model)
	if err != nil {
		return 0, rpc.Refusal(r.Model, err)
	}
	defer u.Release(nil)
	p := &prompt.Plan{}
	if err := prompt.CheckModel(u.Prompt, r); err != nil {
		return 0, err
	}
	err = prompt.RenderChat(ctx, u.Prompt.WithImages(images).Vocab, u.Prompt.Template(r), r, p)
	return p.Tokens(), rpc.Refusal(r.Model, err)
}

// maxDetokenized bounds the text of a list of tokens, each of which may stand for hundreds of
// bytes. It is 8 bytes for each token of the longest prompt.
const maxDetokenized = 8 * contract.MaxPromptTokens

// Detokenize implements api.Generator.
func (tk *Tokenizer) Detokenize(ctx context.Context, model string, tokens []int32) (string, error) {
	var text []byte
	err := tk.withVocab(ctx, model, func(v engine.Vocab) error {
		size := 0
		for i, t := range tokens {
			if t < 0 || int(t) >= v.Size() {
				return contract.BadRequest("tokens", "tokens[%d]: %d is not in the vocabulary; allowed: 0 to %d", i, t, v.Size()-1)
			}
			size += len(v.Piece(t, true))
		}
		if size > maxDetokenized {
			return contract.BadRequest("tokens", "tokens: their text has %d bytes, at most %d are allowed; send fewer at a time", size, maxDetokenized)
		}
		text = make([]byte, 0, size)
		for _, t := range tokens {
			text = append(text, v.Piece(t, true)...)
		}
		return nil
	})
	return contract.ValidText(text), err
}

// withVocab uses the vocabulary of a model, loading it if need be.
func (tk *Tokenizer) withVocab(ctx context.Context, model string, with func(engine.Vocab) error) error {
	m, err := tk.library.Names.ResolveReadable(ctx, model)
	if err != nil {
		return rpc.Refusal(model, err)
	}
	u, err := tk.useText(ctx, m)
	if err != nil {
		return rpc.Refusal(model, err)
	}
	defer u.Release(nil)
	return rpc.Refusal(model, with(u.Prompt.Vocab))
}

// ToolFormat implements api.ToolFormatProvider. It loads nothing, so it knows only models
// that are loaded here and use their GGUF's template.
func (tk *Tokenizer) ToolFormat(name string) string {
	loaded := tk.runner.LoadedByName(name)
	if loaded == nil || loaded.Prompt.Pooled || loaded.Prompt.Format == nil {
		return ""
	}
	if m, err := tk.library.Names.Resolve(name); err != nil || library.GoTemplate(m.Settings) != "" {
		return ""
	}
	return loaded.Prompt.Format.ToolFormat()
}

// Render implements api.Renderer. The text omits a BOS token that tokenizing it would add.
func (tk *Tokenizer) Render(ctx context.Context, r *contract.Request) (string, []string, error) {
	model, err := tk.library.Names.ResolveReadable(ctx, r.Model)
	if err != nil {
		return "", nil, rpc.Refusal(r.Model, err)
	}
	u, err := tk.useText(ctx, model)
	if err != nil {
		return "", nil, rpc.Refusal(r.Model, err)
	}
	defer u.Release(nil)
	if err := prompt.CheckModel(u.Prompt, r); err != nil {
		return "", nil, err
	}
	rendered, err := prompt.RenderMessages(ctx, u.Prompt.Template(r), r)
	text, vocab := rendered.Text(), u.Prompt.Vocab
	if rendered.HasBOS && vocab.AddBOS() {
		text = strings.TrimPrefix(text, string(vocab.Piece(vocab.BOS(), true)))
	}
	for _, image := range r.Images {
		text = strings.ReplaceAll(text, image.Marker, "<__media__>") // libmtmd's marker
	}
	return text, rendered.Warnings, rpc.Refusal(r.Model, err)
}

// useText is use for work that needs only the vocabulary. That is no reason to load a pipeline, or
// to wake its nodes.
func (tk *Tokenizer) useText(ctx context.Context, m reports.Target) (*Handle, error) {
	if m.Local && !tk.dispatcher.availableNow(m) && tk.runner.Splitter != nil && tk.runner.Splitter.Offer(m.Model) != nil {
		return tk.dispatcher.useVocab(ctx, m)
	}
	return tk.dispatcher.use(ctx, m)
}
