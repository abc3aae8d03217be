package safetensors

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"slices"

	"tandem/node/models/gguf"
)

const (
	embeddingName = "model.embed_tokens.weight"
	outputName    = "lm_head.weight"
)

// tensor is one of the GGUF, and where it comes from.
type tensor struct {
	name   string
	shape  []uint64 // the innermost first
	from   string   // name in the safetensors files
	head   uint64   // rows of a head whose halves are to be interleaved; 0: rows stay in order
	values []float32
	exact  bool   // stays in 32 bits
	again  string // name of two rows whose difference is added to all rows, which then come once more; "": they do not
	half   matrixHalf
}

// matrixHalf selects rows from a source that stacks two matrices, once for each expert.
type matrixHalf int

const (
	allRows matrixHalf = iota
	firstHalf
	secondHalf
)

// tensors lists what the architecture has, in the order in which llama.cpp uses it.
func (c *config) tensors() []tensor {
	embedding, ff, vocab := uint64(c.embedding), uint64(c.ff), uint64(c.vocab)
	dim := uint64(c.headDim)
	q, kv := uint64(c.heads)*dim, uint64(c.headsKV)*dim
	paired := uint64(0)
	if c.paired {
		paired = dim
	}
	all := []tensor{{name: "token_embd.weight", from: embeddingName, shape: []uint64{embedding, vocab}}}
	if c.rope.factors != nil {
		all = append(all, tensor{name: "rope_freqs.weight", shape: []uint64{dim / 2}, values: c.rope.factors})
	}
	for i := range c.layers {
		add := func(name, from string, head uint64, shape ...uint64) {
			all = append(all, tensor{name: fmt.Sprintf("blk.%d.%s", i, name), from: fmt.Sprintf("model.layers.%d.%s", i, from), shape: shape, head: head})
		}
		matrix := func(name, from string, head, in, out uint64, bias bool) {
			add(name+".weight", from+".weight", head, in, out)
			if bias {
				add(name+".bias", from+".bias", head, out)
			}
		}
		add("attn_norm.weight", "input_layernorm.weight", 0, embedding)
		matrix("attn_q", "self_attn.q_proj", paired, embedding, q, c.biases || c.attentionBias)
		matrix("attn_k", "self_attn.k_proj", paired, embedding, kv, c.biases || c.attentionBias)
		matrix("attn_v", "self_attn.v_proj", 0, embedding, kv, c.biases || c.attentionBias)
		matrix("attn_output", "self_attn.o_proj", 0, q, embedding, c.attentionBias)
		if c.headNorms {
			add("attn_q_norm.weight", "self_attn.q_norm.weight", 0, dim)
			add("attn_k_norm.weight", "self_attn.k_norm.weight", 0, dim)
		}
		add("ffn_norm.weight", "post_attention_layernorm.weight", 0, embedding)
		if c.fusedMLP != "" {
			all = append(all, c.fusedTensors(i)...)
			continue
		}
		matrix("ffn_gate", "mlp.gate_proj", 0, embedding, ff, c.mlpBias)
		matrix("ffn_up", "mlp.up_proj", 0, embedding, ff, c.mlpBias)
		matrix("ffn_down", "mlp.down_proj", 0, ff, embedding, c.mlpBias)
	}
	all = append(all, tensor{name: "output_norm.weight", from: "model.norm.weight", shape: []uint64{embedding}})
	if !c.tied {
		all = append(all, tensor{name: "output.weight", from: outputName, shape: []uint64{embedding, vocab}})
	}
	return all
}

// fusedTensors lists the feed-forward tensors of a layer whose gate and up projections are stored as one.
func (c *config) fusedTensors(layer uint32) []tensor {
	from := fmt.Sprintf("model.layers.%d.%s.", layer, c.fusedMLP)
	in := []uint64{uint64(c.embedding), uint64(c.ff)}
	out := []uint64{uint64(c.ff), uint64(c.embedding)}
	name := func(part string) string { return fmt.Sprintf("blk.%d.ffn_%s.weight", layer, part) }
	var all []tensor
	suffix := ""
	if experts := uint64(c.experts); experts > 0 {
		// Rounding the router would change which experts are chosen.
		all = append(all, tensor{name: name("gate_inp"), from: from + "router.layer.weight", shape: []uint64{in[0], experts}, exact: true})
		in = append(in, experts)
		out = append(out, experts)
		suffix = "_exps"
	}
	return append(all,
		tensor{name: name("gate" + suffix), from: from + "input_linear.weight", shape: in, half: firstHalf},
		tensor{name: name("up" + suffix), from: from + "input_linear.weight", shape: in, half: secondHalf},
		tensor{name: name("down" + suffix), from: from + "output_linear.weight", shape: out})
}

// fits compares with what a file has.
func (t *tensor) fits(s stored) error {
	if s.dtype.size() == 0 {
		return refuse(s.name, "tensor "+t.from, "has the type %s, allowed are F32, F16 and BF16", quote(string(s.dtype)))
	}
	want := slices.Clone(t.shape)
	if t.again != "" {
		want[1] /= 2
	}
	if t.half != allRows {
		want[1] *= 2
	}
	slices.Reverse(want)
	if !slices.Equal(want, s.shape) {
		return refuse(s.name, "tensor "+t.from, "has the shape %v, allowed is %v by %s", s.shape, want, configName)
	}
	return nil
}

// write reads the tensor piece by piece and writes it as elements of a type.
func (t *tensor) write(ctx context.Context, all map[string]stored, kind gguf.TensorType, to io.Writer) error {
	if t.values != nil {
		out, err := gguf.Append(nil, kind, t.values)
		if err == nil {
			_, err = to.Write(out)
		}
		return err
	}
	s, rows, row := all[t.from], uint64(1), t.shape[0]
	if len(t.shape) > 1 {
		rows, _ = product(t.shape[1:], 1) // Read has checked the size
	} else if t.head > 0 { // a bias: its elements are what rows are of the weights
		rows, row = row, 1
	}
	c := converter{ctx: ctx, tensor: t, stored: s, kind: kind, to: to, row: row * s.dtype.size()}
	step := max(pieceBytes/c.row, 1)
	if t.head > 0 {
		step = max(step/t.head, 1) * t.head
	}
	if t.half != allRows {
		return c.halves(rows, step)
	}
	if t.again != "" {
		rows /= 2
	}
	for {
		if err := c.span(0, rows, step); err != nil {
			return err
		}
		if t.again == "" || c.added != nil {
			return nil
		}
		if err := c.difference(all[t.again], int(row)); err != nil {
			return err
		}
	}
}

// span converts the rows from first up to end, at most step at once.
func (c *converter) span(first, end, step uint64) error {
	for ; first < end; first += step {
		if err := c.piece(first, min(step, end-first)); err != nil {
			return err
		}
	}
	return nil
}

// halves converts the tensor's half of each stacked pair. rows counts those of all halves together.
func (c *converter) halves(rows, step uint64) error {
	each := c.tensor.shape[1]
	first := uint64(0)
	if c.tensor.half == secondHalf {
		first = each
	}
	for ; first < 2*rows; first += 2 * each {
		if err := c.span(first, first+each, step); err != nil {
			return err
		}
	}
	return nil
}

// difference reads two rows and keeps the second less the first.
func (c *converter) difference(s stored, row int) error {
	b := make([]byte, 2*row*int(s.dtype.size()))
	if _, err := s.file.ReadAt(b, s.from); err != nil {
		return fmt.Errorf("%s: %w", s.name, err)
	}
	v := unpack(nil, s.dtype, b)
	for i := range row {
		c.added = append(c.added, v[row+i]-v[i])
	}
	return nil
}

// converter holds the memory of one tensor's pieces.
type converter struct {
	ctx    context.Context
	tensor *tensor
	stored stored
	kind   gguf.TensorType
	to     io.Writer
	row    uint64 // bytes in the source

	source, turned, out []byte
	values              []float32
	added               []float32 // to every row
}

// piece converts n rows. Where heads are interleaved, they are whole heads.
func (c *converter) piece(first, n uint64) error {
	if err := c.ctx.Err(); err != nil {
		return context.Cause(c.ctx)
	}
	c.source = slices.Grow(c.source[:0], int(n*c.row))[:n*c.row]
	if _, err := c.stored.file.ReadAt(c.source, c.stored.from+int64(first*c.row)); err != nil {
		return fmt.Errorf("%s: %w", c.stored.name, err)
	}
	source := c.source
	if c.tensor.head > 0 {
		c.turned = interleave(c.turned[:0], source, c.row, c.tensor.head)
		source = c.turned
	}
	c.values = unpack(c.values[:0], c.stored.dtype, source)
	if len(c.added) > 0 {
		for i := range c.values {
			c.values[i] += c.added[i%len(c.added)]
		}
	}
	var err error
	if c.out, err = gguf.Append(c.out[:0], c.kind, c.values); err != nil {
		return err
	}
	most := largest[c.kind]
	for _, v := range c.values {
		if !(v <= most && v >= -most) {
			return refuse(c.stored.name, "tensor "+c.tensor.from, "holds %v, allowed in %s are numbers up to %v", v, c.kind, most)
		}
	}
	_, err = c.to.Write(c.out)
	return err
}

// largest are the largest numbers that do not become infinite.
var largest = map[gguf.TensorType]float32{gguf.F32: math.MaxFloat32, gguf.F16: 65519, gguf.BF16: 0x1.fep127, gguf.Q8_0: 127 * 65519}

// interleave appends rows so that the first of a head's second half follows the first
// of its first half, and so on: llama.cpp turns neighbours by a position, the
// transformers library turns a row and that half a head further.
func interleave(to, rows []byte, row, head uint64) []byte {
	for size := head * row; len(rows) > 0; rows = rows[size:] {
		for at := uint64(0); at < size/2; at += row {
			to = append(to, rows[at:at+row]...)
			to = append(to, rows[size/2+at:size/2+at+row]...)
		}
	}
	return to
}

// unpack appends the numbers of a tensor's bytes.
func unpack(to []float32, t dtype, b []byte) []float32 {
	to = slices.Grow(to, len(b)/int(t.size()))
	switch t {
	case "F32":
		for ; len(b) >= 4; b = b[4:] {
			to = append(to, math.Float32frombits(binary.LittleEndian.Uint32(b)))
		}
	case "BF16":
		for ; len(b) >= 2; b = b[2:] {
			to = append(to, math.Float32frombits(uint32(binary.LittleEndian.Uint16(b))<<16))
		}
	case "F16":
		for ; len(b) >= 2; b = b[2:] {
			to = append(to, half(binary.LittleEndian.Uint16(b)))
		}
	}
	return to
}

// half is the value of a number of 16 bits.
func half(h uint16) float32 {
	sign, exponent, mantissa := uint32(h&0x8000)<<16, uint32(h>>10&0x1f), uint32(h&0x3ff)
	switch exponent {
	case 0: // 2^-24 times the mantissa
		v := float32(mantissa) * 0x1p-24
		return math.Float32frombits(math.Float32bits(v) | sign)
	case 31:
		return math.Float32frombits(sign | 0x7f800000 | mantissa<<13)
	}
	return math.Float32frombits(sign | (exponent+112)<<23 | mantissa<<13)
}
