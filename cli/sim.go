package cli

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tandem/internal/platform"
	"tandem/scheduler"
	"tandem/scheduler/sim"
)

// simFlags are the flags of sim that are no part of a scenario.
type simFlags struct {
	scenario, html, log   string
	each, history         string
	json, tables, goodput bool
	regret                int
	share                 float64
	given                 sim.Scenario
	policies, disagg      string
}

func (a *app) simCommand() *cobra.Command {
	var f simFlags
	d := sim.Default()
	cmd := &cobra.Command{Use: "sim", Short: "Simulate a cluster: compare policies, links and roles on a trace or a synthetic workload", Args: noArgs,
		Long: "sim runs tandem's scheduler and prefix index on simulated nodes in virtual time.\n" +
			"Runs are deterministic for a seed. Use the results to compare policies, not to predict absolute latency.\n\n" +
			"  tandem sim --trace conversation.jsonl --nodes 8xRTX3090,2xcpu --link 10gbit --policy cost,dynamo,round-robin\n" +
			"  tandem sim --load chat,requests=2000,rate=2 --nodes 2xRTX4090=prefill,2xRTX3090=decode --disagg always,auto --html out.html\n" +
			"  tandem sim --history week --nodes 1xRTX4090,1xRTX3090\n" +
			"  tandem sim --tables",
		RunE: func(cmd *cobra.Command, _ []string) error { return a.sim(cmd.Context(), &f) }}
	fs, g := cmd.Flags(), &f.given
	fs.SortFlags = false
	fs.StringVar(&g.Trace, "trace", "", "request trace file: "+strings.Join(sim.Formats(), ", "))
	fs.StringVar(&f.history, "history", "", "replay the requests of the running cluster's last hour, day, week or month")
	fs.StringVar(&g.Format, "format", "", "trace format, if it cannot be detected from the first line")
	fs.StringVar(&g.Load, "load", "", "synthetic workload: "+strings.Join(sim.LoadKinds(), ", ")+"; with parameters: chat,requests=500,rate=2; + combines several (default chat)")
	fs.StringVar(&g.Nodes, "nodes", "", "[COUNTx]DEVICE[*DEVICES|/DEVICES][@LINK][=ROLE], comma-separated (default "+d.Nodes+")")
	fs.StringVar(&g.Model, "model", "", "NAME[:q4_k_m|q8_0|fp8|f16][:kv8] (default "+d.Model+")")
	fs.StringVar(&g.StageMode, "stage-mode", "", "auto, pipeline or tensor: how the model is split (default auto)")
	fs.StringVar(&g.Stages, "stages", "", "auto, off or a number: nodes that the model is split across (default auto)")
	fs.StringVar(&g.Link, "link", "", "line rate of each node (default "+d.Link+")")
	fs.StringVar(&g.RTT, "rtt", "", "round-trip time between nodes (default "+d.RTT+")")
	fs.StringVar(&f.policies, "policy", "", strings.Join(scheduler.PolicyNames(), ", ")+", or a comma-separated list (default cost)")
	fs.StringVar(&f.disagg, "disagg", "", "auto, always, never, dynamo, or a comma-separated list (default auto)")
	fs.StringVar(&g.Transfers, "transfers", "", "KV transfers between nodes: on or off (default on)")
	fs.IntVar(&g.Slots, "slots", 0, fmt.Sprintf("concurrent requests per node (default %d)", d.Slots))
	fs.IntVar(&g.Queue, "queue", 0, "maximum queued requests per node (default unlimited)")
	fs.StringVar(&g.RAM, "ram", "", "prefix cache RAM per node (default "+d.RAM+")")
	fs.StringVar(&g.Disk, "disk", "", "prefix cache disk space per node (default none)")
	fs.StringVar(&g.DiskRate, "disk-rate", "", "disk read rate in bytes/s (default "+d.DiskRate+")")
	fs.IntVar(&g.Entries, "entries", 0, "nodes that receive client requests (default up to 4)")
	fs.Float64Var(&g.Speed, "speed", 0, "arrival rate multiplier (default 1)")
	fs.IntVar(&g.Limit, "limit", 0, "simulate only the first N requests")
	fs.Uint64Var(&g.Seed, "seed", 0, "random seed (default 1)")
	fs.StringVar(&g.SLO, "slo", "", "latency targets: ttft=500ms,itl=50ms")
	fs.StringVar(&g.Outages, "outages", "", "NODE:[freeze:]FROM-TO, comma-separated: 0:20s-60s,3:freeze:30s-45s")
	fs.IntVar(&g.Chunk, "chunk", 0, "prefill tokens per step while other requests decode (default 512)")
	fs.BoolVar(&g.Plan, "plan", false, "let the planner assign the roles that --nodes leaves open, aiming at --slo")
	fs.IntVar(&g.Holders, "holders", 0, "nodes that begin with the model; with --plan, the planner adds replicas on the others (default all)")
	fs.BoolVar(&g.OneWay, "one-way", false, "prefill nodes do not fetch cached KV from other nodes")
	fs.BoolVar(&g.Upstreams, "upstreams", false, "make the nodes other inference servers behind one tandem, as with --upstream")
	fs.IntVar(&g.KVTokens, "kv-tokens", 0, "tokens of KV that each engine has room for (default: what its memory holds)")
	fs.IntVar(&g.FlatAt, "flat-at", 0, "give all prompt tokens the speed of one at this position, as in mock engines (default: later ones are slower)")
	fs.StringVar(&g.Steps, "steps", "", "mixed batches prefill with decode; apart pauses decode during prefill; fcfs is mixed, but in strict order of arrival, as in vLLM (default mixed)")
	fs.IntVar(&g.BlockToken, "block-tokens", 0, "tokens per KV block, unless the requests specify it (default 64)")
	fs.StringVar(&f.scenario, "scenario", "", "JSON file with any of these settings; flags take precedence")
	fs.BoolVar(&f.goodput, "goodput", false, "find the highest arrival rate at which --share of the requests meet --slo")
	fs.Float64Var(&f.share, "share", 0.9, "fraction of requests that must meet --slo in a --goodput search")
	fs.IntVar(&f.regret, "regret", 0, "for N requests, try every node and KV source and report the latency lost to the scheduler's choice")
	fs.StringVar(&f.html, "html", "", "write an HTML report with plots to this file")
	fs.StringVar(&f.log, "write-log", "", "write the requests to this file as a request log")
	fs.StringVar(&f.each, "each", "", "write per-request results of the last run to this CSV file")
	fs.BoolVar(&f.json, "json", false, "print JSON")
	fs.BoolVar(&f.tables, "tables", false, "print the tables of devices and models")
	return cmd
}

// sim runs what the flags say.
func (a *app) sim(ctx context.Context, f *simFlags) error {
	if f.tables {
		return a.simTables()
	}
	var recorded []byte
	if f.history != "" {
		var err error
		if recorded, err = a.recordedRequests(ctx, f); err != nil {
			return err
		}
	}
	s, o, err := f.options(recorded)
	if err != nil {
		return usageError{err}
	}
	if f.log != "" {
		if err := writeFile(f.log, func(w io.Writer) error { return sim.WriteLog(w, o.Arrivals, o.BlockTokens) }); err != nil {
			return err
		}
	}
	switch {
	case f.goodput:
		return a.simGoodput(ctx, f, s, o)
	case f.regret > 0:
		return a.simRegret(ctx, f, s, o)
	}
	var results []sim.Result
	o.Each = f.each != ""
	began := time.Now()
	requests := 0
	err = each(s, o, func(o sim.Options) error {
		r, err := sim.Run(ctx, o)
		results = append(results, r)
		requests += len(o.Arrivals)
		return err
	})
	if err != nil {
		return err
	}
	took := time.Since(began)
	if f.each != "" {
		if err := writeFile(f.each, results[len(results)-1].WriteEach); err != nil {
			return err
		}
	}
	if f.html != "" {
		report := sim.Report{Title: "tandem sim: " + s.Nodes + ", " + s.Model + ", " + s.Link, Command: "tandem " + strings.Join(a.env.Args, " "), Facts: facts(s, o), Runs: results}
		if err := writeFile(f.html, report.Write); err != nil {
			return err
		}
	}
	if f.json {
		return printJSON(a.env.Out, struct {
			Scenario sim.Scenario
			Results  []sim.Result
		}{s, results})
	}
	if err := sim.Table(a.env.Out, results); err != nil {
		return err
	}
	if p := o.Nodes[0].Pipeline; p != nil {
		fmt.Fprintf(a.env.Out, "\nSimulated %s, not measured; %s\n", splitName(p.Plan.Mode), p.Plan.Reason)
	}
	if s.Plan {
		for _, r := range results {
			a.simPlans(r)
		}
	}
	_, err = fmt.Fprintf(a.env.Err, "%d requests simulated in %.1f s: %.0f per second%s\n", requests, took.Seconds(), float64(requests)/took.Seconds(), spent())
	return err
}

// simPlans tells when roles changed in a run, and why.
func (a *app) simPlans(r sim.Result) {
	fmt.Fprintf(a.env.Out, "\n%s, %s: %d plans, %d role changes, %.1f per hour\n", r.Policy, r.Disagg, len(r.Plans), r.RoleChanges, float64(r.RoleChanges)/max(r.Seconds, 1)*3600)
	for _, p := range r.Plans {
		fmt.Fprintf(a.env.Out, "%9v  %s\n", time.Duration(p.At)*time.Second, p.Reason)
	}
}

// spent is the processor time and memory of this process, where the system tells.
func spent() string {
	used, err := platform.CPUTime(os.Getpid())
	if err != nil {
		return ""
	}
	return fmt.Sprintf("; %.1f s of CPU time, %s peak memory", used.Seconds(), size(platform.PeakMemory()))
}

// options merges flags, the file and defaults, and reads or makes the requests. recorded is the
// request log of --history.
func (f *simFlags) options(recorded []byte) (sim.Scenario, sim.Options, error) {
	var none sim.Options
	s := f.given
	s.Policies, s.Disagg = list(f.policies), list(f.disagg)
	if f.share <= 0 || f.share > 1 {
		return s, none, fmt.Errorf("share: %g; allowed: more than 0, up to 1", f.share)
	}
	if f.regret < 0 {
		return s, none, fmt.Errorf("regret: %d; allowed: 1 or more", f.regret)
	}
	base := sim.Default()
	if f.scenario != "" {
		file, err := os.Open(f.scenario)
		if err != nil {
			return s, none, fmt.Errorf("scenario: %w", err)
		}
		defer file.Close()
		read, err := sim.ReadScenario(textReader(file))
		if err != nil {
			return s, none, err
		}
		base = read.Over(base)
	}
	s = s.Over(base)
	if f.given.Load != "" {
		s.Trace = "" // the one of the file does not count then
	}
	if f.given.Trace != "" && f.given.Load != "" {
		return s, none, errors.New("trace, load: use only one of them")
	}
	if recorded != nil {
		s.Trace, s.Load = "history of the last "+f.history, ""
	}
	arrivals, blockTokens, err := requests(&s, recorded)
	if err != nil {
		return s, none, err
	}
	o, err := s.Options(arrivals, blockTokens)
	return s, o, err
}

func list(text string) (out []string) {
	for part := range strings.SplitSeq(text, ",") {
		if part = strings.TrimSpace(part); part != "" {
			out = append(out, part)
		}
	}
	return out
}

// requests reads the trace, or makes the load.
func requests(s *sim.Scenario, recorded []byte) ([]sim.Arrival, int, error) {
	if recorded != nil {
		return sim.ReadLog(bytes.NewReader(recorded))
	}
	if s.Trace != "" {
		file, err := os.Open(s.Trace)
		if err != nil {
			return nil, 0, fmt.Errorf("trace: %w", err)
		}
		defer file.Close()
		arrivals, block, err := sim.Read(bufio.NewReader(file), s.Format)
		if err != nil {
			return nil, 0, fmt.Errorf("trace %s: %w", s.Trace, err)
		}
		return arrivals, block, nil
	}
	if s.Load == "" {
		s.Load = "chat"
	}
	load, err := sim.ParseLoad(s.Load)
	if err != nil {
		return nil, 0, err
	}
	load.Seed = s.Seed
	return load.Make(), load.Block, nil
}

// each calls do for each policy and rule.
func each(s sim.Scenario, o sim.Options, do func(sim.Options) error) error {
	for _, policy := range s.Policies {
		for _, disagg := range s.Disagg {
			o.Policy, o.Disagg = policy, scheduler.Disagg(disagg)
			if err := do(o); err != nil {
				return err
			}
		}
	}
	return nil
}

func (a *app) simGoodput(ctx context.Context, f *simFlags, s sim.Scenario, o sim.Options) error {
	var found []sim.GoodputResult
	err := each(s, o, func(o sim.Options) error {
		g, err := sim.FindGoodput(ctx, o, f.share)
		g.At.Policy, g.At.Disagg = o.Policy, string(o.Disagg)
		found = append(found, g)
		return err
	})
	if err != nil {
		return err
	}
	if f.json {
		return printJSON(a.env.Out, found)
	}
	t := newTable(a.env.Out, "POLICY", "DISAGG", "REQUESTS/S", "PER NODE", "SLO MET %", "TTFT P90", "ITL P90", "OUTPUT TOKENS/S")
	for _, g := range found {
		t.row(g.At.Policy, g.At.Disagg, fmt.Sprintf("%.3f", g.Rate), fmt.Sprintf("%.3f", g.Rate/float64(len(o.Nodes))), fmt.Sprintf("%.1f", 100*g.At.Met),
			g.At.TTFT.P90.Round(time.Millisecond).String(), g.At.ITL.P90.Round(100*time.Microsecond).String(), fmt.Sprintf("%.0f", g.At.TokenRate))
	}
	return t.flush()
}

func (a *app) simRegret(ctx context.Context, f *simFlags, s sim.Scenario, o sim.Options) error {
	var found []sim.Regret
	err := each(s, o, func(o sim.Options) error {
		r, err := sim.FindRegret(ctx, o, f.regret)
		found = append(found, r)
		return err
	})
	if err != nil {
		return err
	}
	if f.json {
		return printJSON(a.env.Out, found)
	}
	t := newTable(a.env.Out, "POLICY", "DISAGG", "DECISIONS", "TRIED", "BEST MEAN MS", "REGRET MEAN MS", "P50", "P99", "REGRET %", "WITHIN 1 MS", "KV SOURCE ONLY MEAN", "P99")
	for _, r := range found {
		t.row(r.Policy, r.Disagg, fmt.Sprint(r.Sampled), fmt.Sprint(r.Tried), fmt.Sprintf("%.0f", r.MeanBestMs), fmt.Sprintf("%.1f", r.MeanMs), fmt.Sprintf("%.1f", r.P50Ms), fmt.Sprintf("%.1f", r.P99Ms),
			fmt.Sprintf("%.1f", 100*r.Share), fmt.Sprint(r.Best), fmt.Sprintf("%.1f", r.WayMeanMs), fmt.Sprintf("%.1f", r.WayP99Ms))
	}
	return t.flush()
}

// simTables prints what --nodes and --model may name.
func (a *app) simTables() error {
	t := newTable(a.env.Out, "DEVICE", "GB", "GB/S", "8B Q4 PREFILL/S", "8B Q4 DECODE/S", "SOURCE")
	m, err := sim.FindModel("llama-3.1-8b")
	if err != nil {
		return err
	}
	for _, d := range sim.Devices() {
		found, err := sim.FindDevice(d.Name)
		if err != nil {
			return err
		}
		prompt, answer := sim.NewEngine(found, m, 1).Rates()
		t.row(d.Name, fmt.Sprint(d.MemoryGB), fmt.Sprint(d.BandwidthGBs), fmt.Sprintf("%.0f", prompt), fmt.Sprintf("%.1f", answer), d.Source)
	}
	if err := t.flush(); err != nil {
		return err
	}
	fmt.Fprintln(a.env.Out)
	t = newTable(a.env.Out, "MODEL", "PARAMETERS", "KV BYTES/TOKEN")
	for _, m := range sim.Models() {
		t.row(m.Name, fmt.Sprintf("%.2f B", m.Params/1e9), fmt.Sprint(m.KVBytes()))
	}
	return t.flush()
}

// facts are the conditions of a run, for its page.
func facts(s sim.Scenario, o sim.Options) [][2]string {
	from := s.Load
	if s.Trace != "" {
		from = s.Trace
	}
	all := [][2]string{
		{"Requests", fmt.Sprintf("%d, %s, speed %g", len(o.Arrivals), from, s.Speed)},
		{"Nodes", fmt.Sprintf("%s, %d slots each", s.Nodes, s.Slots)},
		{"Model", fmt.Sprintf("%s, %d bytes of KV per token, blocks of %d tokens", s.Model, o.BytesPerToken, o.BlockTokens)},
		{"Links", fmt.Sprintf("%s, RTT %s, transfers %s", s.Link, s.RTT, s.Transfers)},
		{"Prefix cache", fmt.Sprintf("RAM %s, disk %s at %s/s, per node", s.RAM, s.Disk, s.DiskRate)},
		{"SLO", s.SLO}, {"Outages", s.Outages}, {"Seed", fmt.Sprint(s.Seed)},
	}
	return slices.DeleteFunc(all, func(f [2]string) bool { return f[1] == "" })
}

func writeFile(name string, write func(io.Writer) error) error {
	file, err := os.Create(name)
	if err != nil {
		return err
	}
	out := bufio.NewWriter(file)
	return errors.Join(write(out), out.Flush(), file.Close())
}
