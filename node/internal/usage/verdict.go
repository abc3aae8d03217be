package usage

import (
	"fmt"
	"slices"

	"github.com/dustin/go-humanize"

	"tandem/internal/units"
)

// requestsForGains is how many requests a cluster needs before a gain is stated. The machine itself
// needs requestsToJudge, or must have read prompts for others.
const requestsForGains = 10

// addGains gives the machines of a cluster their figures, and a verdict if there is enough data.
func (r *Report) addGains(machines []machine, p period) {
	if len(machines) < 2 || r.Total.Tokens() == 0 {
		return
	}
	for i := range r.Nodes {
		g := &r.Nodes[i]
		if !slices.ContainsFunc(machines, func(m machine) bool { return m.Member.Name == g.Name }) {
			continue
		}
		g.GainSeconds = g.waitSaved()
		g.FailedWithout = max(0, g.Gain.Failed)
		g.Verdict = verdict(*g, r.Total.Requests, p)
		if g.Verdict == "" && g.Share < helpfulShare && g.involvement(r.Total.Tokens()) >= helpfulShare {
			g.Verdict = helpInWords(*g)
		}
		if g.Verdict != "" {
			r.Gains = append(r.Gains, g.Verdict)
		}
	}
	if len(r.Gains)+len(r.Advice) == 0 {
		r.Gains = []string{"It takes more requests to tell what each machine gains."}
	}
}

// verdict is the sentence about one machine; "" while there is too little data. A request that would
// have failed is no estimate, so one is enough.
func verdict(g Group, allRequests int64, p period) string {
	helped := g.Saved.RemoteTokens+g.Saved.SharedTokens > 0
	enough := allRequests >= requestsForGains && (g.Requests >= requestsToJudge || helped)
	gained := enough && g.GainSeconds > 0
	failed := fmt.Sprintf("%d requests", g.FailedWithout)
	if g.FailedWithout == 1 {
		failed = "1 request"
	}
	switch longer := units.Seconds(g.GainSeconds); {
	case gained && g.FailedWithout > 0:
		return fmt.Sprintf("Without %s you would have waited %s longer in %s, and %s would have failed.", g.Name, longer, p.words, failed)
	case gained:
		return fmt.Sprintf("Without %s you would have waited %s longer in %s.", g.Name, longer, p.words)
	case g.FailedWithout > 0:
		return fmt.Sprintf("Without %s, %s would have failed in %s.", g.Name, failed, p.words)
	case !enough || g.Share < helpfulShare: // advise explains an idle machine
		return ""
	}
	return whyNoGain(g)
}

// helpInWords credits a machine that has few tokens of its own.
func helpInWords(g Group) string {
	var deeds []string
	if g.Saved.SharedTokens > 0 {
		deeds = append(deeds, "helped to read "+humanize.Comma(int64(g.Saved.SharedTokens))+" tokens")
	}
	if g.LentTokens > 0 || len(deeds) == 0 {
		deeds = append(deeds, "sent "+humanize.Comma(g.LentTokens)+" tokens from its cache to other machines")
	}
	return g.Name + " " + list(deeds) + "."
}

func whyNoGain(g Group) string {
	meanSeconds := ratio(g.PrefillSeconds+g.DecodeSeconds, g.Requests)
	switch {
	case g.Requests < requestsToJudge:
		return g.Name + " read prompts for other machines, which would have been about as fast alone. It gains with longer prompts or a faster link."
	case g.Gain.BasisSeconds <= meanSeconds*(requestsToJudge-1): // most are from before it had peers
		return ""
	case g.Gain.Seconds <= -max(gainMin, gainNoise*g.Gain.BasisSeconds):
		return fmt.Sprintf("%s answered %d requests, which the other machines would have answered sooner. It gains while they are busy or away.", g.Name, g.Requests)
	}
	return fmt.Sprintf("%s answered %d requests, but the other machines had the time to answer them as fast. It gains when more requests overlap.", g.Name, g.Requests)
}
