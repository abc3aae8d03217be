package kvcache

import (
	"cmp"
	"slices"
	"strings"
	"sync"
	"time"

	"tandem/kvstore"
	"tandem/kvstore/block"
	"tandem/node/engine"
	"tandem/node/internal/contract"
)

// kvModels is what is known of the models that were loaded since the start, also of
// those that are unloaded: whose blocks are whose, and what they spared.
type kvModels struct {
	mu struct {
		sync.Mutex
		byName map[string]*ModelStats
	}
}

// ModelStats is one of them.
type ModelStats struct {
	Name        string
	Fingerprint block.Fingerprint
	Legacy      block.Fingerprint // see Model
	Saved       [Sources]Savings
	computed    int64         // prompt tokens over which prefill was measured
	prefill     time.Duration // that they took, from the first step to the first token
}

// Sources are where the kept blocks of a prompt were found.
const (
	FromRAM = iota
	FromDisk
	FromPeer // which had them; what it computed for this prompt spared nothing
	Sources
)

// kvSpared is how many tokens of a prompt blocks from each place spared.
type kvSpared [Sources]int

// Savings is what blocks from one place spared in all. It never goes down.
type Savings struct {
	Tokens  int64
	Seconds float64 // that they would have taken, by what a token took when they were restored
	unknown int64   // of the tokens: nobody had measured yet what one takes
}

// measureMin is how many tokens a prompt must have computed for its prefill to tell
// what a token costs: in shorter ones the fixed cost of a step shows.
const measureMin = 32

// Register takes note of a model whose blocks are kept from now on.
func (k *Cache) Register(name string, m *Model, vocab engine.Vocab) {
	if k == nil || m.Disabled != "" {
		return
	}
	m.name, m.vocab = name, vocab
	k.models.mu.Lock()
	defer k.models.mu.Unlock()
	stats := k.models.get(name)
	stats.Fingerprint, stats.Legacy = m.Fingerprint, m.Legacy
}

// RecordSequence takes note of what a sequence cost. It is called by engines.
func (k *Cache) RecordSequence(name, label string, r engine.Result) {
	if k == nil || Internal(label) {
		return
	}
	k.models.mu.Lock()
	defer k.models.mu.Unlock()
	m := k.models.get(name)
	if computed := r.PromptTokens - r.CachedTokens; computed >= measureMin && r.Prefill > 0 {
		m.computed += int64(computed)
		m.prefill += r.Prefill
		m.spare(kvSpared{}) // now it is known what a token takes
	}
}

// spared takes note of tokens that need not be computed.
func (k *Cache) spared(name string, tokens kvSpared) {
	k.models.mu.Lock()
	defer k.models.mu.Unlock()
	k.models.get(name).spare(tokens)
}

func (m *ModelStats) spare(tokens kvSpared) {
	each, known := m.SecondsPerToken()
	for i := range m.Saved {
		s := &m.Saved[i]
		s.Tokens += int64(tokens[i])
		s.unknown += int64(tokens[i])
		if known {
			s.Seconds += each * float64(s.unknown)
			s.unknown = 0
		}
	}
}

// SavingsBySource sums what blocks of all models spared, by where they were found.
func (k *Cache) SavingsBySource() (all [Sources]Savings) {
	if k == nil {
		return all
	}
	for _, m := range k.ModelStats() {
		for i, s := range m.Saved {
			all[i].Tokens += s.Tokens
			all[i].Seconds += s.Seconds
		}
	}
	return all
}

// get is the entry of a model, under the lock.
func (ms *kvModels) get(name string) *ModelStats {
	m := ms.mu.byName[name]
	if m == nil {
		if ms.mu.byName == nil {
			ms.mu.byName = map[string]*ModelStats{}
		}
		m = &ModelStats{Name: name}
		ms.mu.byName[name] = m
	}
	return m
}

// ModelStats copies the statistics of all models, by name.
func (k *Cache) ModelStats() []ModelStats {
	ms := &k.models
	ms.mu.Lock()
	defer ms.mu.Unlock()
	out := make([]ModelStats, 0, len(ms.mu.byName))
	for _, m := range ms.mu.byName {
		out = append(out, *m)
	}
	slices.SortFunc(out, func(a, b ModelStats) int { return cmp.Compare(a.Name, b.Name) })
	return out
}

// SecondsPerToken is what a prompt token takes to compute; false: it was not
// measured.
func (m *ModelStats) SecondsPerToken() (float64, bool) {
	if m.computed == 0 {
		return 0, false
	}
	return m.prefill.Seconds() / float64(m.computed), true
}

// Bounds of what is remembered of the text of prefixes.
const (
	wordsEntries = 8192
	wordsTokens  = 16 // of a block that are put into words
	wordsBytes   = 80
)

// kvWords remembers the first words of the blocks that requests asked for, so that a
// person knows them again. It is made only where there are no tenants to keep apart.
type kvWords struct {
	mu struct {
		sync.Mutex
		byID map[block.ID]string
	}
}

func newKVWords() *kvWords {
	w := &kvWords{}
	w.mu.byID = map[block.ID]string{}
	return w
}

// note remembers the blocks of a prompt.
func (w *kvWords) note(vocab engine.Vocab, ids []block.ID, prompt []engine.Token, size int) {
	if w == nil || vocab == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, id := range ids {
		if _, known := w.mu.byID[id]; known {
			continue
		}
		for other := range w.mu.byID {
			if len(w.mu.byID) < wordsEntries {
				break
			}
			delete(w.mu.byID, other)
		}
		w.mu.byID[id] = firstWords(vocab, prompt[i*size:min((i+1)*size, len(prompt))])
	}
}

// of is what is remembered of a block; "": nothing.
func (w *kvWords) of(id block.ID) string {
	if w == nil {
		return ""
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.mu.byID[id]
}

// Preview are the words that tell a prefix from others. Many begin with the same
// instructions, so those of its last block are told, too.
func (k *Cache) Preview(p kvstore.Prefix) string {
	first, last := k.words.of(p.First), k.words.of(p.ID)
	switch {
	case last == "" || p.ID == p.First:
		return first
	case first == "" || p.Start > 0:
		return last
	}
	return first + " … " + last
}

// firstWords is the text of the first tokens on one line, without control tokens.
func firstWords(vocab engine.Vocab, tokens []engine.Token) string {
	var text []byte
	for _, t := range engine.TextTokens(tokens[:min(wordsTokens, len(tokens))]) {
		text = append(text, vocab.Piece(t, false)...)
	}
	line := strings.Join(strings.Fields(contract.ValidText(text)), " ")
	if len(line) > wordsBytes {
		line = contract.ValidText([]byte(line[:wordsBytes]))
	}
	return line
}
