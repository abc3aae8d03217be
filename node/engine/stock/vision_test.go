package stock

import (
	"bytes"
	"fmt"
	"image"
	"image/png"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"tandem/node/engine"
	"tandem/node/media"
	"tandem/node/models/gguf"
	"tandem/node/models/gguf/gguftest"
)

func loadVision(t *testing.T, arch string, o engine.LoadOptions) *visionModel {
	t.Helper()
	w := gguftest.Named(arch, 0)
	if gemma := gguftest.Gemma3(); arch == gemma.Arch {
		gemma.Type = gguf.F32 // quantised activations would amplify rounding
		w = gemma.Writer()
	}
	m := loadTiny(t, w, o)
	m.options.Projector = writeModel(t, gguftest.Projector(arch, uint64(m.info.Embedding)))
	v, ok := withVision(m).(*visionModel)
	if !ok {
		t.Fatal(m.info.Warnings)
	}
	return v
}

// imagePrompt is text around images of noise.
type imagePrompt struct {
	tokens []engine.Token
	media  []engine.Media
	cuts   []int // between text, markers and tiles
}

func newImagePrompt(t *testing.T, v *visionModel, sizes ...image.Point) imagePrompt {
	t.Helper()
	text := []engine.Token{40, 41, 42, 43, 44}
	p := imagePrompt{tokens: text, cuts: []int{0, len(text)}}
	for i, size := range sizes {
		noise := image.NewNRGBA(image.Rectangle{Max: size})
		_, err := rand.NewChaCha8([32]byte{byte(i)}).Read(noise.Pix)
		must(t, err)
		var file bytes.Buffer
		must(t, png.Encode(&file, noise))
		m := engine.Media{From: len(p.tokens), Digest: [32]byte{byte(i), byte(size.X), byte(size.Y)}, Data: file.Bytes()}
		m.Layout, err = v.ImageLayout(size.X, size.Y)
		must(t, err)
		must(t, m.Layout.Check())
		m.To = m.From
		for _, c := range m.Layout.Chunks {
			m.To += c.Len()
			p.cuts = append(p.cuts, m.To)
		}
		p.tokens, p.media = slices.Concat(p.tokens, m.Placeholders(), text), append(p.media, m)
		p.cuts = append(p.cuts, len(p.tokens))
	}
	return p
}

func (p imagePrompt) add(b *engine.Batch, seq engine.SeqID, from, to int) *engine.Batch {
	for row := from; row < to; row++ {
		b.Add(p.tokens[row], row, seq, row == len(p.tokens)-1)
	}
	return b
}

// decode computes rows [from, to), one batch between each two cuts.
func (p imagePrompt) decode(t *testing.T, v *visionModel, seq engine.SeqID, from, to int) {
	t.Helper()
	for _, cut := range p.cuts {
		if end := min(cut, to); end > from {
			must(t, v.Decode(p.add(&engine.Batch{}, seq, from, end)))
			from = end
		}
	}
}

func (p imagePrompt) finish(t *testing.T, v *visionModel, seq engine.SeqID, from int) []float32 {
	t.Helper()
	p.decode(t, v, seq, from, len(p.tokens))
	return entryLogits(t, v.model, v.batch.decoded-1)
}

func entryLogits(t *testing.T, m *model, entry int) []float32 {
	t.Helper()
	logits, err := m.logits(entry)
	must(t, err)
	return slices.Clone(logits)
}

// reference has libmtmd's own helper decode the images, as llama-server does.
func (p imagePrompt) reference(t *testing.T, v *visionModel) []float32 {
	var helper struct {
		Eval func(p projector, ctx, chunks uintptr, pos, seq, batch int32, logits bool, next *int32) int32 `c:"mtmd_helper_eval_chunks"`
	}
	must(t, bindLibrary("mtmd", &helper))
	row, next := 0, int32(0)
	text := func(to int) {
		b := p.add(&engine.Batch{}, 0, row, to)
		for i := range b.Pos {
			b.Pos[i], next = next, next+1
		}
		must(t, v.compute(b, inputs{pos: b.Pos}))
		v.batch.decoded = b.Len()
	}
	for _, m := range p.media {
		text(m.From)
		file, err := media.Parse(m.Data)
		must(t, err)
		rgb, err := file.RGB()
		must(t, err)
		chunks, err := v.encoder.projector.tokenize(file.Width, file.Height, rgb)
		must(t, err)
		if status := helper.Eval(v.encoder.projector, v.ctx, chunks, next, 0, int32(v.info.Batch), false, &next); status != 0 {
			t.Fatalf("status %d", status)
		}
		mtmd.FreeChunks(chunks)
		row = m.To
	}
	text(len(p.tokens))
	defer v.Remove(0, 0)
	return entryLogits(t, v.model, v.batch.decoded-1)
}

// closeLogits allows for the rounding of different batch sizes.
func closeLogits(t *testing.T, what string, got, want []float32) {
	t.Helper()
	worst := 0.0
	for i := range want {
		worst = max(worst, math.Abs(float64(got[i]-want[i])))
	}
	t.Log(what, worst)
	if !(worst < 0.02) {
		t.Errorf("%s: the logits differ by %v", what, worst)
	}
}

func TestImagesAsLibmtmdDecodesThem(t *testing.T) {
	for _, arch := range []string{"qwen35", "gemma3", "gemma4"} {
		t.Run(arch, func(t *testing.T) {
			v := loadVision(t, arch, engine.LoadOptions{Sequences: 3, Context: 2048, CompactWindow: true})
			p := newImagePrompt(t, v, image.Pt(96, 48), image.Pt(40, 64))
			layout := p.media[0].Layout
			if mrope := layout.Chunks[1].Positions < layout.Chunks[1].Rows; mrope != (arch == "qwen35") || layout.NonCausal == mrope {
				t.Fatalf("layout: %+v", layout)
			}
			want := p.reference(t, v)
			v.SetMedia(0, p.media)
			sameLogits(t, "cold", p.finish(t, v, 0, 0), want)

			inside := p.cuts[2] + 13
			for _, at := range append([]int{inside}, p.cuts[1:len(p.cuts)-1]...) {
				same, computed := sameLogits, at
				if at == inside {
					same = func(_ testing.TB, what string, got, want []float32) { closeLogits(t, what, got, want) }
					if layout.NonCausal {
						computed = p.cuts[3]
					}
				}
				v.Remove(0, 0)
				p.decode(t, v, 0, 0, computed)
				v.SetMedia(1, p.media)
				must(t, v.Import(1, 0, []engine.Rows{exportRows(t, v.model, 0, 0, at)}))
				if v.info.Recurrent {
					must(t, v.ImportState(1, at, exportState(t, v.model, 0)))
				}
				v.SetMedia(2, nil)
				must(t, v.Copy(0, 2, at))
				same(t, fmt.Sprint("restored at ", at), p.finish(t, v, 1, at), want)
				same(t, fmt.Sprint("copied at ", at), p.finish(t, v, 2, at), want)
				same(t, fmt.Sprint("continued at ", computed), p.finish(t, v, 0, computed), want)
			}

			// Two whole prompts in one batch.
			v.Remove(1, 0)
			v.Remove(2, 0)
			n := len(p.tokens)
			must(t, v.Decode(p.add(p.add(&engine.Batch{}, 1, 0, n), 2, 0, n)))
			for _, entry := range []int{n - 1, 2*n - 1} {
				closeLogits(t, "batched", entryLogits(t, v.model, v.entries[entry]), want)
			}
			if v.EncoderRuns() != 2 {
				t.Errorf("%d encoder runs for two images", v.EncoderRuns())
			}
			v.Remove(0, 0)
			if err := v.Decode(p.add(&engine.Batch{}, 0, 0, inside)); (err != nil) != layout.NonCausal {
				t.Errorf("a batch that ends inside a tile: %v", err)
			}
		})
	}
}

func TestExtremeImageSizes(t *testing.T) {
	for _, arch := range []string{"qwen35", "gemma4"} {
		v := loadVision(t, arch, engine.LoadOptions{Context: 2048})
		p := newImagePrompt(t, v, image.Pt(1, 1), image.Pt(media.MaxAspect, 1))
		v.SetMedia(0, p.media)
		p.finish(t, v, 0, 0)
		for _, size := range [][2]int{{8192, 6144}, {media.MaxSide/media.MaxAspect + 1, media.MaxSide}} {
			if l, err := v.ImageLayout(size[0], size[1]); err != nil || l.Check() != nil || l.NonCausal && l.Chunks[1].Rows > nonCausalRows {
				t.Errorf("%s, %v: %+v, %v", arch, size, l, err)
			}
		}
	}
}

func TestUnusableProjectorLeavesText(t *testing.T) {
	for want, width := range map[string]uint64{"does not load": 40, "raise --batch": 64} {
		m := loadTiny(t, gguftest.Named("gemma4", 0), engine.LoadOptions{Batch: 32})
		m.options.Projector = writeModel(t, gguftest.Projector("gemma4", width))
		if info := withVision(m).Info(); info.Vision || !strings.Contains(fmt.Sprint(info.Warnings), want) {
			t.Errorf("vision %v, warnings %q, want %q", info.Vision, info.Warnings, want)
		}
	}
}

func TestChunksOfATileDeclareNoCells(t *testing.T) {
	v := loadVision(t, "qwen35", engine.LoadOptions{Sequences: 2, Context: 2048})
	p := newImagePrompt(t, v, image.Pt(96, 48))
	tile := p.cuts[2]
	inside := []int{tile + 1, tile + 6, tile + 13}
	p.cuts = slices.Insert(p.cuts, 3, inside...)

	v.SetMedia(0, p.media)
	from := 0
	var state []byte
	for _, at := range inside {
		p.decode(t, v, 0, from, at)
		if from = at; state == nil {
			state = exportState(t, v.model, 0)
		}
		must(t, v.declareWithState(0, 0, tile))
	}
	want := p.finish(t, v, 0, from)
	v.SetMedia(1, p.media)
	must(t, v.Import(1, 0, []engine.Rows{exportRows(t, v.model, 0, 0, inside[0])}))
	must(t, v.ImportState(1, inside[0], state))
	v.Remove(0, 0)

	declared, setState := 0, api.SetState
	defer func() { api.SetState = setState }()
	api.SetState = func(ctx uintptr, raw []byte, n int, seq int32, flags uint32) int {
		declared++
		return setState(ctx, raw, n, seq, flags)
	}
	sameLogits(t, "cold", p.finish(t, v, 0, 0), want)
	sameLogits(t, "restored", p.finish(t, v, 1, inside[0]), want)
	if declared > 0 {
		t.Errorf("the state was imported %d times", declared)
	}
}
