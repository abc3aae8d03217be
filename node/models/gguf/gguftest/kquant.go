package gguftest

import (
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"

	"tandem/node/models/gguf"
)

// firstWord is the id of the first token after the control and byte tokens of Q4KM.
const firstWord = 3 + 256

// Q4KM is a Llama with the tensor types of Q4_K_M and a vocabulary of the given size.
// Embedding, FF and Heads×HeadDim must be multiples of 256. Blocks are drawn as the file is
// written, so a large model takes seconds. Its likely tokens are all ASCII words.
func (m Model) Q4KM(vocab int) *gguf.Writer {
	w := &gguf.Writer{}
	m.keys(w)
	w.Set("general.file_type", uint32(15))
	w.Set("tokenizer.chat_template", m.Template)
	setWords(w, vocab)
	b := &builder{w: w, m: m, rng: rand.New(rand.NewPCG(m.Seed, 0))}
	b.kMatrix("token_embd.weight", gguf.Q6_K, m.Embedding, vocab, firstWord)
	b.norm("output_norm.weight", uint64(m.Embedding))
	q, kv := m.Heads*m.HeadDim, m.KVHeads*m.HeadDim
	for i := range m.Layers {
		name := func(s string) string { return fmt.Sprintf("blk.%d.%s.weight", i, s) }
		mixed := []gguf.TensorType{gguf.Q6_K, gguf.Q4_K}[i%2]
		b.norm(name("attn_norm"), uint64(m.Embedding))
		b.kMatrix(name("attn_q"), gguf.Q4_K, m.Embedding, q, 0)
		b.kMatrix(name("attn_k"), gguf.Q4_K, m.Embedding, kv, 0)
		b.kMatrix(name("attn_v"), mixed, m.Embedding, kv, 0)
		b.kMatrix(name("attn_output"), gguf.Q4_K, q, m.Embedding, 0)
		b.norm(name("ffn_norm"), uint64(m.Embedding))
		b.kMatrix(name("ffn_gate"), gguf.Q4_K, m.Embedding, m.FF, 0)
		b.kMatrix(name("ffn_up"), gguf.Q4_K, m.Embedding, m.FF, 0)
		b.kMatrix(name("ffn_down"), mixed, m.FF, m.Embedding, 0)
	}
	return w
}

// setWords sets a SentencePiece vocabulary of bytes and of the shortest lower-case words.
func setWords(w *gguf.Writer, size int) {
	const normal, unknown, control, byteToken = 1, 2, 3, 6
	tokens, types := []string{"<unk>", "<s>", "</s>"}, []int32{unknown, control, control}
	for c := range 256 {
		tokens, types = append(tokens, fmt.Sprintf("<0x%02X>", c)), append(types, byteToken)
	}
	tokens, types = append(tokens, "▁"), append(types, normal)
	for i := 0; len(tokens) < size; i++ {
		tokens, types = append(tokens, tokens[firstWord+i/26]+string(rune('a'+i%26))), append(types, normal)
	}
	w.Set("tokenizer.ggml.model", "llama")
	w.Set("tokenizer.ggml.tokens", tokens)
	w.Set("tokenizer.ggml.token_type", types)
	w.Set("tokenizer.ggml.scores", make([]float32, len(tokens)))
	w.Set("tokenizer.ggml.bos_token_id", uint32(1))
	w.Set("tokenizer.ggml.eos_token_id", uint32(2))
}

// kMatrix adds random Q4_K or Q6_K blocks whose weights have mean 0 and a deviation of about
// 0.02. The first faint rows of a Q6_K matrix are 16 times smaller.
func (b *builder) kMatrix(name string, t gguf.TensorType, in, out, faint int) {
	const q4Scale, q4Min, q6Scale, q6Faint = 0x0400, 0x0f80, 0x0100, 0x0010 // F16
	var seed [32]byte
	binary.LittleEndian.PutUint64(seed[:], b.rng.Uint64())
	size := map[gguf.TensorType]int{gguf.Q4_K: 144, gguf.Q6_K: 210}[t]
	b.w.Stream(name, t, []uint64{uint64(in), uint64(out)}, func(dst io.Writer) error {
		rng, row := rand.NewChaCha8(seed), make([]byte, in/256*size)
		for i := range out {
			rng.Read(row)
			for block := row; len(block) > 0; block = block[size:] {
				switch {
				case t == gguf.Q4_K:
					binary.LittleEndian.PutUint32(block, q4Scale|q4Min<<16)
				case i < faint:
					binary.LittleEndian.PutUint16(block[size-2:], q6Faint)
				default:
					binary.LittleEndian.PutUint16(block[size-2:], q6Scale)
				}
			}
			if _, err := dst.Write(row); err != nil {
				return err
			}
		}
		return nil
	})
}
