package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"tandem/atomicfile"
	"tandem/internal/clusterbench"
	"tandem/internal/progress"
	"tandem/node/api"
)

// clusterBenchFlags are the flags of `bench --cluster`.
type clusterBenchFlags struct {
	on        bool
	lengths   []int
	timeLimit time.Duration
	out       string
}

func (f *clusterBenchFlags) add(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&f.on, "cluster", false, "measure the running cluster: each machine, KV sources, roles and routing")
	cmd.Flags().IntSliceVar(&f.lengths, "tokens", []int{500, 2000, 8000}, "with --cluster: prompt lengths")
	cmd.Flags().DurationVar(&f.timeLimit, "time-limit", 10*time.Minute, "with --cluster: when to stop measuring")
	cmd.Flags().StringVar(&f.out, "out", ".", "with --cluster: directory for the Markdown, JSON and HTML reports")
}

func (f *clusterBenchFlags) check(cmd *cobra.Command) error {
	for _, name := range []string{"tokens", "time-limit", "out"} {
		if !f.on && cmd.Flags().Changed(name) {
			return usageError{fmt.Errorf("--%s: needs --cluster", name)}
		}
	}
	outOfRange := func(tokens int) bool { return tokens < clusterbench.MinTokens || tokens > api.MaxPromptTokens }
	if len(f.lengths) == 0 || slices.ContainsFunc(f.lengths, outOfRange) {
		return usageError{fmt.Errorf("--tokens: %v: is out of range; allowed: lengths from %d to %d", f.lengths, clusterbench.MinTokens, api.MaxPromptTokens)}
	}
	if f.timeLimit <= 0 {
		return usageError{fmt.Errorf("--time-limit: %v: must be positive, such as 5m", f.timeLimit)}
	}
	return nil
}

// benchCluster writes the reports, also of a run that was interrupted.
func (a *app) benchCluster(ctx context.Context, f *clusterBenchFlags, rounds int, asJSON bool) error {
	ctx, cancel := outliveTerminal(ctx) // the blocks are removed even if an SSH session ends
	defer cancel()
	c, _, err := a.config()
	if err != nil {
		return err
	}
	model, err := a.namedModel(c, "bench")
	if err != nil {
		return err
	}
	base := filepath.Join(f.out, time.Now().Format("tandem-bench-20060102-150405"))
	if err := checkWritable(base); err != nil {
		return usageError{fmt.Errorf("--out: %w", err)}
	}
	line := progress.New(rawOutput(a.env.Err))
	report, err := clusterbench.Run(ctx, newClient(c).do, clusterbench.Options{Model: model, Lengths: f.lengths, Rounds: rounds, TimeLimit: f.timeLimit,
		Progress: a.benchProgress(line)})
	line.Show("")
	if err != nil {
		return err
	}
	writeJSON := func(w io.Writer) error { return printJSON(w, report) }
	saved := errors.Join(saveReport(base+".html", report.WriteHTML), saveReport(base+".md", report.WriteMarkdown), saveReport(base+".json", writeJSON))
	if asJSON {
		err = writeJSON(a.env.Out)
	} else {
		_, err = io.WriteString(a.env.Out, wrapLines(report.Summary(), terminalWidth(a.env.Out)))
	}
	if saved == nil {
		fmt.Fprintf(a.env.Err, "\nTables and charts: %s.html, also as .md and .json\n", base)
	}
	switch {
	case report.Interrupted:
		err = errors.New("the benchmark was interrupted")
	case len(report.TTFT) == 0 && !slices.ContainsFunc(report.Machines, func(m *clusterbench.MachineRow) bool { return len(m.Samples) > 0 }):
		err = errors.New("nothing was measured")
	}
	return errors.Join(saved, err)
}

// benchProgress draws a bar on a terminal, and otherwise prints a line for each tenth.
func (a *app) benchProgress(line *progress.Line) func(float64, string) {
	printed := -1
	return func(share float64, step string) {
		line.Bar("bench", int64(1000*share), 1000, step)
		if tenth := int(10 * share); line == nil && tenth > printed {
			printed = tenth
			fmt.Fprintf(a.env.Err, "%3d %% %s\n", 10*tenth, printable(step))
		}
	}
}

// checkWritable finds out before a long run whether its reports can be saved.
func checkWritable(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	probe, err := atomicfile.Create(path)
	if err == nil {
		atomicfile.Discard(probe)
	}
	return err
}

func saveReport(path string, write func(io.Writer) error) error {
	var data bytes.Buffer
	if err := write(&data); err != nil {
		return err
	}
	return atomicfile.Write(path, data.Bytes(), 0o644)
}
