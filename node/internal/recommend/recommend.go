// Package recommend chooses models for a cluster from an embedded catalog, and predicts whether
// any other model fits before it is downloaded. Its estimates come from the layout and stage
// planners that would load the model.
package recommend

import (
	"fmt"
	"slices"

	"tandem/node/internal/config"
	"tandem/scheduler"
)

// use is a purpose of a model, with what makes it comfortable.
type use struct {
	name, words string
	context     int     // tokens
	rate        float64 // tokens per second
	images      bool
}

var (
	chat = use{name: "chat", words: "chat", context: 8192, rate: 12}
	uses = []use{chat,
		{name: "coding", words: "coding agents", context: 65536, rate: 15},
		{name: "vision", words: "vision", context: 8192, rate: 12, images: true},
		{name: "embeddings", words: "embeddings", context: 512, rate: 200}}
)

// score is 1 if a placement is comfortable, and less by the share of speed and context that it lacks.
func (u use) score(e Estimate) float64 {
	return min(1, e.rate()/u.rate) * min(1, float64(e.Context)/float64(u.context))
}

// isTooSlow reports whether a placement has less than a third of the comfortable speed.
func (u use) isTooSlow(e Estimate) bool { return e.rate() < u.rate/3 }

// Suggestion is a recommended model.
type Suggestion struct {
	Estimate
	Uses []string `json:"uses"` // chat, coding, vision, embeddings
	// Alternative marks a model that is at least half again as fast as the best one.
	Alternative bool   `json:"alternative"`
	Purpose     string `json:"purpose"` // Uses and Alternative in words
}

// Report lists the best model for each use, then the alternatives.
type Report struct {
	Models []Suggestion `json:"models"`
	Notes  []string     `json:"notes"`
}

// ForMemory recommends for machines that are described by values of --memory. The error is a
// *MemoryError.
func ForMemory(c config.Config, memory []string) (Report, error) {
	cl, err := described(c, memory)
	if err != nil {
		return Report{}, err
	}
	return cl.report(catalog(), func(string) bool { return false }), nil
}

func described(c config.Config, memory []string) (*cluster, error) {
	if len(memory) > scheduler.StagesMax {
		return nil, &MemoryError{memory[scheduler.StagesMax], fmt.Sprintf("is one of more than %d machines", scheduler.StagesMax)}
	}
	cl := &cluster{config: c}
	for i, text := range memory {
		mc, err := parseMachine(fmt.Sprintf("n%d", i+1), text)
		if err != nil {
			return nil, err
		}
		cl.machines = append(cl.machines, mc)
	}
	return cl, nil
}

// choose returns the first comfortable model for a use and an alternative to it, or else only
// the one that comes closest. It returns none if nothing fits.
func (c *cluster) choose(models []model, u use) (chosen []Estimate) {
	for _, m := range models {
		if !slices.Contains(m.uses, u.name) {
			continue
		}
		e, err := c.place(m, u)
		switch {
		case err != nil || e.crowds || c.config.Auto.Context && e.Context < u.context/4:
		case chosen == nil || u.score(e) > u.score(chosen[0]):
			chosen = []Estimate{e}
		case u.score(e) == 1 && e.rate() >= 1.5*chosen[0].rate():
			return append(chosen, e)
		}
	}
	return chosen
}

func (c *cluster) report(models []model, installed func(ref string) bool) Report {
	r := Report{Models: []Suggestion{}, Notes: []string{}}
	chosen := make([][]Estimate, len(uses))
	var missing, poor []string
	for i, u := range uses {
		if chosen[i] = c.choose(models, u); chosen[i] == nil {
			missing = append(missing, u.words)
			continue
		}
		if r.add(chosen[i][0], u, false); u.score(chosen[i][0]) < 1 {
			poor = append(poor, u.words)
		}
	}
	for i, u := range uses {
		if len(chosen[i]) > 1 && !slices.ContainsFunc(r.Models, func(s Suggestion) bool { return !s.Alternative && s.Model == chosen[i][1].Model }) {
			r.add(chosen[i][1], u, true)
		}
	}
	for i := range r.Models {
		s := &r.Models[i]
		s.Installed = installed(s.Model)
		s.Summary, s.Purpose = s.describe(), s.purpose()
	}
	if missing != nil {
		r.Notes = append(r.Notes, "No model for "+inWords(missing)+" can run here.")
	}
	if poor != nil {
		r.Notes = append(r.Notes, "For "+inWords(poor)+", even the closest match is slow or short of context.")
	}
	if !c.machines[0].stock {
		r.Notes = append(r.Notes, "Newer models and vision need the stock engine: run `tandem engine install`.")
	}
	if slices.ContainsFunc(r.Models, func(s Suggestion) bool { return !s.Measured }) {
		r.Notes = append(r.Notes, "A speed is shown only where a running node has measured the devices; the other choices assume typical ones.")
	}
	return r
}

// add merges the uses of a model that runs on the same nodes, and keeps the longer context.
func (r *Report) add(e Estimate, u use, alternative bool) {
	i := slices.IndexFunc(r.Models, func(s Suggestion) bool { return s.Model == e.Model && slices.Equal(s.Nodes, e.Nodes) })
	if i < 0 {
		i, r.Models = len(r.Models), append(r.Models, Suggestion{Estimate: e, Alternative: alternative})
	}
	s := &r.Models[i]
	if s.Uses = append(s.Uses, u.name); e.Context > s.Context {
		s.Estimate = e
	}
}

func (s *Suggestion) purpose() string {
	var words, slow []string
	for _, u := range uses {
		switch {
		case !slices.Contains(s.Uses, u.name):
		case u.isTooSlow(s.Estimate):
			slow = append(slow, u.words)
		default:
			words = append(words, u.words)
		}
	}
	switch {
	case words == nil:
		return "Too slow for " + inWords(slow)
	case s.Alternative:
		return "Faster, for " + inWords(words)
	case slow != nil:
		return "Best for " + inWords(words) + ", too slow for " + inWords(slow)
	}
	return "Best for " + inWords(words)
}
