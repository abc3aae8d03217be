package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"tandem/internal/units"
	"tandem/node"
	"tandem/node/calc"
)

// calcFlags are what `calc` takes beside the settings of a node.
type calcFlags struct {
	tokens, boxes           int
	prefillRate, decodeRate float64
	weightBits, rttMs       float64
	links                   []float64
	goodput, memory, cards  []string
	weights                 string
	asJSON                  bool
}

func (a *app) calcCommand() *cobra.Command {
	var f calcFlags
	cmd := &cobra.Command{Use: "calc [MODEL|FILE.gguf|config.json]", Short: "Estimate a model's KV size, transfer times, memory and multi-node layouts",
		Long: "calc estimates, without loading the model: KV bytes per token, transfer times at several link\n" +
			"speeds, the prompt length from which fetching KV beats prefill, whether the model fits, and the\n" +
			"traffic of pipeline, tensor and expert parallelism. It reads a GGUF header or a Hugging Face\n" +
			"config.json. --ctx, --parallel, --batch, --kv-type and --kv-ram apply.",
		Args: exactArgs(0, 1, "one model name, .gguf file or config.json"),
		RunE: func(_ *cobra.Command, args []string) error {
			c, _, err := a.config()
			if err != nil {
				return err
			}
			box := ""
			if have := node.MachineMemory(); len(f.memory) == 0 && have > 0 {
				f.memory, box = []string{strconv.FormatInt(have, 10)}, "this machine, "
			}
			r, err := a.calculate(c, &f, args)
			if err != nil {
				return err
			}
			if f.asJSON {
				return printJSON(a.env.Out, r)
			}
			return printCalc(a.env.Out, r, box)
		}}
	fs := cmd.Flags()
	fs.IntVar(&f.tokens, "tokens", 0, "prompt length in tokens; 0 is the context length")
	fs.Float64SliceVar(&f.links, "link", nil, "link speed in Gbit/s; repeatable (default 1, 2.5, 10, 25, 100, 400)")
	fs.StringArrayVar(&f.goodput, "goodput", nil, "link throughput as measured by doctor (940Mbit/s), or in bytes (280MB/s); repeatable")
	fs.Float64Var(&f.rttMs, "rtt-ms", 0, "round-trip time in ms; 0 is 0.2, or 0.02 above 10 Gbit/s")
	fs.Float64Var(&f.prefillRate, "prefill-rate", 0, "prefill tokens/s of one node, as measured by bench; 0 is unknown")
	fs.Float64Var(&f.decodeRate, "decode-rate", 0, "decode tokens/s of one stream on one node; 0 is unknown")
	fs.StringArrayVar(&f.memory, "memory", nil, "memory per node (24GiB); give it once for all nodes or once for each (default this machine's)")
	fs.StringArrayVar(&f.cards, "card", nil, "memory of a GPU (24GiB); give it once for each card of one node")
	fs.IntVar(&f.boxes, "boxes", 0, "nodes to split the model across; 0 is one per --memory, at least 2")
	fs.StringVar(&f.weights, "weights", "", "size of the weights (4.9GB), if config.json does not determine it")
	fs.Float64Var(&f.weightBits, "weight-bits", 0, "bits per weight for a config.json; 0 uses the file's data type")
	fs.BoolVar(&f.asJSON, "json", false, "print JSON")
	return cmd
}

// calculate reads the model and answers.
func (a *app) calculate(c node.Config, f *calcFlags, args []string) (*calc.Report, error) {
	m, err := a.calcModel(c, args)
	if err != nil {
		return nil, err
	}
	switch {
	case f.weightBits < 0 || f.weightBits > 64:
		return nil, usageError{fmt.Errorf("--weight-bits: %v is out of range; allowed: 0 to 64", f.weightBits)}
	case f.weightBits > 0:
		m.WeightBits, m.WeightBytes = f.weightBits, int64(float64(m.Parameters)*f.weightBits/8)
	}
	if f.weights != "" {
		n, err := parseSizes("weights", []string{f.weights}, calc.MaxWeights)
		if err != nil {
			return nil, err
		}
		m.WeightBytes = n[0]
	}
	q := calc.Question{KVType: c.KVType, Tokens: f.tokens, Context: c.Context, Sequences: c.Parallel, MicroBatch: min(c.Batch, node.MicroBatch),
		CacheRAM: c.KVRAM, PrefillRate: f.prefillRate, DecodeRate: f.decodeRate, Boxes: f.boxes}
	if c.Auto.Context {
		q.Context = 0
	}
	if c.Auto.Parallel {
		q.Sequences = 0
	}
	if c.Auto.KVRAM {
		q.CacheRAM = -1
	}
	q.Tokens = cmp.Or(q.Tokens, q.Context)
	if q.Memory, err = parseSizes("memory", f.memory, calc.MaxMemory); err != nil {
		return nil, err
	}
	if q.Cards, err = parseSizes("card", f.cards, calc.MaxMemory); err != nil {
		return nil, err
	}
	goodput, err := parseGoodputs(f.goodput)
	if err != nil {
		return nil, err
	}
	if len(f.links) > 0 || len(goodput) == 0 {
		q.Links = calc.Links(f.links)
	}
	for _, g := range goodput {
		q.Links = append(q.Links, calc.Link{Goodput: float64(g), Basis: "given"})
	}
	for i := range q.Links {
		q.Links[i].RTTMs = f.rttMs
	}
	r, err := calc.Answer(m, q)
	var field *calc.FieldError
	if errors.As(err, &field) {
		return nil, usageError{fmt.Errorf("--%s", strings.ReplaceAll(field.Error(), "_", "-"))}
	}
	return r, err
}

// parseGoodputs returns bytes per second. It also takes bit rates, which doctor and the web UI show.
func parseGoodputs(texts []string) ([]int64, error) {
	var out []int64
	for _, t := range texts {
		number, isBits := strings.CutSuffix(strings.TrimSuffix(t, "/s"), "bit")
		n, err := units.ParseBytes(number)
		if isBits {
			n /= 8
		}
		if err != nil || n < 1 || n > calc.MaxGbit*1e9/8 {
			return nil, usageError{fmt.Errorf("--goodput: %q: allowed: a rate such as 940Mbit/s or 280MB/s, up to %d Gbit/s", t, calc.MaxGbit)}
		}
		out = append(out, int64(n))
	}
	return out, nil
}

func parseSizes(flag string, texts []string, most uint64) ([]int64, error) {
	var out []int64
	for _, t := range texts {
		n, err := units.ParseBytes(t)
		if err == nil && (n < 1 || n > most) {
			err = errors.New("is out of range")
		}
		if err != nil {
			return nil, usageError{fmt.Errorf("--%s: %q: %w; allowed: a size such as 512MiB or 20GB, up to %s", flag, t, err, humanize.IBytes(most))}
		}
		out = append(out, int64(n))
	}
	return out, nil
}

// calcModel reads what is named: a config.json, a GGUF, a model of this machine, or
// without a name the model that a node would serve.
func (a *app) calcModel(c node.Config, args []string) (*calc.Model, error) {
	ref := ""
	if len(args) > 0 {
		ref = args[0]
	} else if len(c.Models) > 0 {
		ref = c.Models[0]
	}
	if !strings.HasSuffix(strings.ToLower(ref), ".json") {
		return node.CalcModel(c, ref)
	}
	file, err := os.Open(ref)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	data, err := io.ReadAll(io.LimitReader(textReader(file), calc.MaxConfigBytes+1))
	if err != nil {
		return nil, err
	}
	m, err := calc.FromConfig(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", ref, err)
	}
	if m.Name == "" {
		m.Name = ref
	}
	return m, nil
}

func printCalc(out io.Writer, r *calc.Report, box string) error {
	if err := printCalcModel(out, r, box); err != nil {
		return err
	}
	fmt.Fprintf(out, "\nKV transfer of %d tokens\n", r.KV.Tokens)
	differs := r.KV.Bytes != r.KV.EngineBytes
	head := []string{"LINK", "GOODPUT", "TIME", "FETCH IF PREFILL IS", "VERDICT"}
	if differs {
		head = append(head[:3:3], append([]string{"TIME IN TANDEM"}, head[3:]...)...)
	}
	t := newTable(out, head...)
	for i, l := range r.Links {
		row := []string{r.Splits[i].Link, units.LinkRate(l.Goodput), duration(l.Seconds), fewer(l.PrefillRateMax), l.Verdict}
		if differs {
			row = append(row[:3:3], append([]string{duration(l.EngineSeconds)}, row[3:]...)...)
		}
		t.row(row...)
	}
	if err := t.flush(); err != nil {
		return err
	}
	printSharedPrefill(out, r)
	fmt.Fprintf(out, "\nSplit across %d nodes: traffic and latency per output token\n", r.Splits[0].Boxes)
	t = newTable(out, "LINK", "PIPELINE", "TENSOR", "EXPERT", "CHOOSE")
	for _, s := range r.Splits {
		t.row(s.Link, cost(s.Pipeline), cost(s.Tensor), cost(s.Expert), s.Choose)
	}
	if err := t.flush(); err != nil {
		return err
	}
	last := ""
	fmt.Fprintln(out)
	for _, s := range r.Splits {
		if s.Choose != last {
			fmt.Fprintf(out, "%s: %s: %s\n", s.Link, s.Choose, s.Reason)
		}
		last = s.Choose
	}
	if s := r.Splits[0]; s.Plan != nil {
		fmt.Fprintf(out, "%s plan at %s: %s\n", splitName(s.Plan.Mode), s.Link, s.Plan.Reason)
	}
	last = ""
	for i, l := range r.Links {
		if l.Basis != last {
			fmt.Fprintf(out, "goodput at %s and above: %s\n", r.Splits[i].Link, l.Basis)
		}
		last = l.Basis
	}
	return nil
}

// printCalcModel prints what was read, and what it takes in memory. box goes before the
// memory of a box.
func printCalcModel(out io.Writer, r *calc.Report, box string) error {
	m := &r.Model
	t := newTable(out, "model", m.Name)
	t.row("architecture", fmt.Sprintf("%s, attention %s, %d layers%s", m.Architecture, m.Attention, m.Layers, layerKinds(m)))
	if m.Experts > 0 {
		t.row("experts", fmt.Sprintf("%d of %d per token", m.ExpertsUsed, m.Experts))
	}
	if m.WeightBytes > 0 {
		t.row("weights", fmt.Sprintf("%s, %s parameters at %.3g bits", humanize.IBytes(uint64(m.WeightBytes)), humanize.Comma(m.Parameters), m.WeightBits))
	} else {
		t.row("weights", "unknown; set --weights")
	}
	per := fmt.Sprintf("%s bytes of %s", humanize.Comma(int64(r.KV.BytesPerToken)), r.KV.Type)
	if r.KV.BytesPerTokenLong != r.KV.BytesPerToken {
		per += fmt.Sprintf(", %s beyond the window", humanize.Comma(int64(r.KV.BytesPerTokenLong)))
	}
	if r.KV.EngineBytesToken != r.KV.BytesPerToken || r.KV.Difference != "" {
		per += fmt.Sprintf("; %s in tandem", humanize.Comma(int64(r.KV.EngineBytesToken)))
	}
	t.row("KV per token", per)
	if r.KV.StateBytes > 0 {
		t.row("state", humanize.IBytes(uint64(r.KV.StateBytes))+" per sequence, independent of its length")
	}
	if r.KV.Difference != "" {
		t.row("note", r.KV.Difference)
	}
	n := &r.Memory
	pool := ""
	if n.KVPool > 0 {
		pool = fmt.Sprintf(" in a pool of %d", n.KVPool)
	}
	t.row("memory", fmt.Sprintf("%s for %d x %d tokens%s: weights %s, KV %s, buffers %s; %s", humanize.IBytes(uint64(n.Total)), n.Sequences, n.Context, pool,
		humanize.IBytes(uint64(n.Weights)), humanize.IBytes(uint64(n.KV)), humanize.IBytes(uint64(n.Compute)), n.Verdict))
	for _, b := range n.Boxes {
		fits := "does not fit"
		if b.Fits {
			fits = "fits"
		}
		t.row(cmp.Or(box, "node with ")+humanize.IBytes(uint64(b.Memory)), fmt.Sprintf("%s; context at most %d", fits, b.ContextMax))
	}
	if c := r.Cards; c != nil {
		t.row("on the cards", c.Layout)
		if c.PrefillGain > 1 {
			t.row("long prompts", fmt.Sprintf("up to %.1f times as fast as on one card, if the cards are equally fast", c.PrefillGain))
		}
	}
	return t.flush()
}

// printSharedPrefill names the links over which two nodes would share a cold prompt.
func printSharedPrefill(out io.Writer, r *calc.Report) {
	var links []string
	for i, l := range r.Links {
		if l.SharedSpeedup > 0 && r.Splits[i].Data.Possible {
			links = append(links, fmt.Sprintf("%.1fx at %s", l.SharedSpeedup, r.Splits[i].Link))
		}
	}
	if len(links) > 0 {
		fmt.Fprintf(out, "\nPrefill shared by two equal nodes: %s\n", strings.Join(links, ", "))
	}
}

// layerKinds says what kinds of layers there are, if more than one.
func layerKinds(m *calc.ModelReport) string {
	var parts []string
	for _, k := range []struct {
		n    int
		what string
	}{{m.FullLayers, "full attention"}, {m.WindowLayers, fmt.Sprintf("with a window of %d", m.Window)}, {m.RecurrentLayers, "recurrent"}} {
		if k.n > 0 && k.n < m.Layers {
			parts = append(parts, fmt.Sprintf("%d %s", k.n, k.what))
		}
	}
	if len(parts) == 0 {
		return ""
	}
	return ": " + strings.Join(parts, ", ")
}

// cost is one way to spread a model, in a cell.
func cost(c calc.SplitCost) string {
	if !c.Possible {
		return "no: " + c.Why
	}
	return fmt.Sprintf("%s, %s", humanize.IBytes(uint64(c.BytesPerToken)), duration(c.DecodeMs/1000))
}

func fewer(rate float64) string {
	if rate == 0 {
		return ""
	}
	return fmt.Sprintf("below %s tokens/s", humanize.Comma(int64(rate)))
}

func duration(seconds float64) string {
	switch {
	case seconds < 0.001:
		return fmt.Sprintf("%.0f us", seconds*1e6)
	case seconds < 1:
		return fmt.Sprintf("%.3g ms", seconds*1000)
	}
	return fmt.Sprintf("%.3g s", seconds)
}
