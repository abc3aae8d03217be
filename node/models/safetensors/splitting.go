package safetensors

import (
	"encoding/json"
	"fmt"
	"reflect"
)

// split is how a text is cut before tokens are looked for, and what llama.cpp calls it.
// What the files say must be one of these in every part: a tokenizer that cuts in
// another way gives other tokens, now and then, and the model gets worse without anybody
// seeing why.
type split struct {
	pre          string // tokenizer.ggml.pre
	ignoreMerges bool   // a word that is a token is not put together from others
	normalizer   string
	preTokenizer string
}

// The expressions are data: they are compared, never run.
const (
	llama3Words = `(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\\r\\n\\p{L}\\p{N}]?\\p{L}+|\\p{N}{1,3}| ?[^\\s\\p{L}\\p{N}]+[\\r\\n]*|\\s*[\\r\\n]+|\\s+(?!\\S)|\\s+`
	qwen2Words  = `(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\\r\\n\\p{L}\\p{N}]?\\p{L}+|\\p{N}| ?[^\\s\\p{L}\\p{N}]+[\\r\\n]*|\\s*[\\r\\n]+|\\s+(?!\\S)|\\s+`

	gpt2Bytes  = `{"type": "ByteLevel", "add_prefix_space": false, "use_regex": true}`
	onlyBytes  = `{"type": "ByteLevel", "add_prefix_space": false, "use_regex": false}`
	eachDigit  = `{"type": "Digits", "individual_digits": true}`
	byWords    = `{"type": "Split", "pattern": {"Regex": "%s"}, "behavior": "Isolated", "invert": false}`
	composedNF = `{"type": "NFC"}`

	// onlyWords drops the text between matches. It equals byWords for an expression that matches every character.
	onlyWords = `{"type": "Split", "pattern": {"Regex": "%s"}, "behavior": "Removed", "invert": true}`
)

var splits = []split{
	{pre: "smollm", preTokenizer: eachDigit + "," + gpt2Bytes},
	{pre: "gpt-2", preTokenizer: gpt2Bytes},
	{pre: "llama-bpe", ignoreMerges: true, preTokenizer: fmt.Sprintf(byWords, llama3Words) + "," + onlyBytes},
	{pre: "smaug-bpe", preTokenizer: fmt.Sprintf(byWords, llama3Words) + "," + onlyBytes},
	{pre: "dbrx", preTokenizer: fmt.Sprintf(onlyWords, llama3Words) + "," + onlyBytes},
	{pre: "qwen2", normalizer: composedNF, preTokenizer: fmt.Sprintf(byWords, qwen2Words) + "," + onlyBytes},
}

// splitting finds the name of how a tokenizer cuts texts, and whether it composes them.
func (t *tokenizerFile) splitting() (pre string, composes bool, err error) {
	normalizer, err := steps("normalizer", t.Normalizer)
	if err != nil {
		return "", false, err
	}
	cuts, err := steps("pre_tokenizer", t.PreTokenizer)
	if err != nil {
		return "", false, err
	}
	for _, s := range splits {
		if s.ignoreMerges == t.Model.IgnoreMerges && reflect.DeepEqual(normalizer, known(s.normalizer)) && reflect.DeepEqual(cuts, known(s.preTokenizer)) {
			return s.pre, s.normalizer == composedNF, nil
		}
	}
	return "", false, refuse(tokenizerName, "pre_tokenizer", "describes a pre-tokenizer that this engine may not support, so the tokens could differ from those in training: "+
		"ignore_merges %v, normalizer %s, pre_tokenizer %s. A GGUF of the model may work", t.Model.IgnoreMerges, brief(normalizer), brief(cuts))
}

type step = map[string]any

// steps are the parts of a normalizer or pre-tokenizer, in order. Left out is what has
// no influence on tokens, filled in what older files leave out.
func steps(field string, raw json.RawMessage) ([]step, error) {
	var one step
	if err := unmarshal(field, raw, &one); err != nil || one == nil {
		return nil, err
	}
	all := []step{one}
	if one["type"] == "Sequence" {
		var sequence struct {
			Normalizers   []step `json:"normalizers"`
			Pretokenizers []step `json:"pretokenizers"`
		}
		if err := unmarshal(field, raw, &sequence); err != nil {
			return nil, err
		}
		all = append(sequence.Normalizers, sequence.Pretokenizers...)
	}
	for _, s := range all {
		if s["type"] == "ByteLevel" {
			delete(s, "trim_offsets")
			if _, ok := s["use_regex"]; !ok {
				s["use_regex"] = true
			}
		}
	}
	return all, nil
}

func unmarshal(field string, raw json.RawMessage, v any) error {
	if len(raw) == 0 {
		return nil
	}
	if err := json.Unmarshal(raw, v); err != nil {
		return refuse(tokenizerName, field, "cannot be read: %v", err)
	}
	return nil
}

// known parses the steps of the table.
func known(list string) []step {
	var all []step
	if json.Unmarshal([]byte("["+list+"]"), &all) != nil || len(all) == 0 {
		return nil
	}
	return all
}

// brief shows steps in a message.
func brief(s []step) string {
	text, _ := json.Marshal(s)
	return quote(string(text))
}

// surrounding are the texts of the tokens that a post-processor puts before and behind
// a text; "": none. It is not there if the post-processor leaves that open.
func surrounding(raw json.RawMessage) (first, last string, there bool, err error) {
	type part struct {
		Special *struct {
			ID string `json:"id"`
		} `json:"SpecialToken"`
	}
	type processor struct {
		Type       string            `json:"type"`
		Single     []part            `json:"single"`
		Processors []json.RawMessage `json:"processors"`
	}
	var p processor
	if err := unmarshal("post_processor", raw, &p); err != nil || p.Type == "" {
		return "", "", false, err
	}
	all := []processor{p}
	if p.Type == "Sequence" {
		all = make([]processor, len(p.Processors))
		for i := range all {
			if err := unmarshal("post_processor", p.Processors[i], &all[i]); err != nil {
				return "", "", false, err
			}
		}
	}
	for _, p := range all {
		switch p.Type {
		case "ByteLevel": // changes offsets only
			continue
		case "TemplateProcessing":
			there = true
		default:
			return "", "", false, refuse(tokenizerName, "post_processor", "is %s, allowed are ByteLevel and TemplateProcessing", quote(p.Type))
		}
		n := len(p.Single)
		if n > 1 && p.Single[0].Special != nil {
			first, n = p.Single[0].Special.ID, n-1
		}
		if n > 1 && p.Single[len(p.Single)-1].Special != nil {
			last, n = p.Single[len(p.Single)-1].Special.ID, n-1
		}
		if n != 1 {
			return "", "", false, refuse(tokenizerName, "post_processor", "adds more than a token before and one behind a text")
		}
	}
	return first, last, there, nil
}
