package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/dustin/go-humanize"

	"tandem/internal/progress"
	"tandem/internal/trial"
	"tandem/internal/units"
)

const layoutsRoute = "/admin/bench/layouts"

// benchLayouts has the running cluster measure the layouts of a model, and keep the fastest.
func (a *app) benchLayouts(ctx context.Context, args []string, asJSON bool) error {
	c, _, err := a.config()
	if err != nil {
		return err
	}
	model, err := a.namedModel(c, "bench")
	if err != nil {
		return err
	}
	if len(args) == 1 {
		model = args[0]
	}
	cl := newClient(c)
	route, report, err := planLayouts(ctx, cl, model)
	if err != nil {
		return err
	}
	io.WriteString(a.env.Err, wrapLines(printable(announceTrial(report))+"\n", terminalWidth(a.env.Err)))

	line := progress.New(rawOutput(a.env.Err))
	show := a.benchProgress(line)
	resp, err := cl.do(ctx, http.MethodPost, route, map[string]string{"model": report.Model})
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	err = lines(resp.Body, func(text []byte) error {
		data, isData := bytes.CutPrefix(text, []byte("data: "))
		if !isData {
			return nil
		}
		report = trial.LayoutReport{}
		if err := json.Unmarshal(data, &report); err != nil || report.Step == "" {
			return err
		}
		show(report.Share, report.Step)
		return nil
	})
	line.Show("")
	switch {
	case ctx.Err() != nil:
		return errors.New("the trial was interrupted; the model keeps its layout")
	case err != nil || report.Outcome == "":
		return errors.Join(errors.New("the trial ended early, since the node stopped answering or the model moved; the model keeps its layout"), err)
	case asJSON:
		err = printJSON(a.env.Out, report)
	default:
		err = printLayouts(a.env.Out, report)
	}
	if report.Interrupted {
		return errors.Join(err, errors.New("the trial did not finish"))
	}
	return err
}

// planLayouts asks the node that serves a model, and returns the route to it.
func planLayouts(ctx context.Context, cl *client, model string) (route string, plan trial.LayoutReport, err error) {
	route = layoutsRoute
	if err = cl.get(ctx, route+"?model="+url.QueryEscape(model), &plan); err == nil && plan.RunsOn != "" {
		route = "/admin/nodes/" + url.PathEscape(plan.RunsOn) + layoutsRoute
		model, plan = plan.Model, trial.LayoutReport{}
		err = cl.get(ctx, route+"?model="+url.QueryEscape(model), &plan)
	}
	if refused, ok := errors.AsType[statusError](err); ok && refused.status == http.StatusNotFound && strings.Contains(refused.message, "/admin/") {
		err = errors.New("the node that serves the model runs a release without --layouts; `tandem upgrade` brings it up to date")
	}
	if err == nil && plan.RunsOn != "" {
		err = errors.New("the model is moving between nodes; try again")
	}
	return route, plan, err
}

func announceTrial(plan trial.LayoutReport) string {
	var copied int64
	for _, l := range plan.Layouts {
		copied += l.CopyBytes
	}
	copies := "copies nothing"
	if copied > 0 {
		copies = "copies up to " + units.Bytes(copied) + " to other machines"
	}
	return fmt.Sprintf("Measuring %s of %s takes about %s, at most ten minutes, and %s. A request or Ctrl-C ends it, and the model then keeps its layout.",
		count(len(plan.Layouts), "layout"), plan.Model, units.Seconds(max(plan.Seconds, 1)), copies)
}

func printLayouts(out io.Writer, r trial.LayoutReport) error {
	rate := func(tokens float64) string {
		switch {
		case tokens == 0:
			return "-"
		case tokens < 100:
			return fmt.Sprintf("%.1f", tokens)
		}
		return humanize.Comma(int64(tokens + 0.5))
	}
	notes := []string{r.Outcome}
	if len(r.Layouts) > 0 {
		fmt.Fprintln(out, printable(fmt.Sprintf("%s (%s, %s, %s); tandem %s, %s", r.Model, r.Architecture, r.Quantization, units.Bytes(r.Bytes), r.Version, r.Engine)))
		fmt.Fprintf(out, "Tokens/s, predicted / measured, for turns of %s + %d tokens after %s\n\n", humanize.Comma(int64(r.Prompt)), r.Response, humanize.Comma(int64(r.Depth)))
		t := newTable(out, "LAYOUT", "DECODE", "PREFILL", "TURN", "DEVICES")
		for _, l := range r.Layouts {
			name, turn := "  "+l.Layout, "-"
			if l.Kept {
				name = "* " + l.Layout
			}
			if l.TurnSeconds > 0 {
				turn = fmt.Sprintf("%.1f s", l.TurnSeconds)
			}
			if l.Problem != "" {
				notes = append(notes, l.Layout+": "+l.Problem)
			}
			t.row(name, rate(l.Predicted.Decode)+" / "+rate(l.Measured.Decode), rate(l.Predicted.Prefill)+" / "+rate(l.Measured.Prefill), turn, strings.Join(l.Devices, " + "))
		}
		if err := t.flush(); err != nil {
			return err
		}
		fmt.Fprintln(out)
	}
	printWrapped(out, notes)
	return nil
}
