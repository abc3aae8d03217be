package story

import (
	"regexp"
	"strings"
)

// A phrase puts a clause of the router's reason into plain words. The reason is a released text, and
// all that stored requests have. Its clauses about KV have no phrase, because they are only a plan.
type phrase struct {
	clause *regexp.Regexp
	words  string
}

func clause(pattern, words string) phrase {
	return phrase{regexp.MustCompile(`(?:^[^ ]*: |; )` + pattern + `(?:;|$)`), words}
}

func (p phrase) of(reason string) string {
	match := p.clause.FindStringSubmatchIndex(reason)
	if match == nil {
		return ""
	}
	return string(p.clause.ExpandString(nil, p.words, reason, match))
}

// choices follow the name of the chosen machine. The first that matches counts.
var choices = []phrase{
	clause(`only node in the cluster`, "is the only machine"),
	clause(`only (?:available )?node with the model`, "was the only available machine with the model"),
	clause(`only eligible node \((.*?)\)`, "was the only machine that could answer ($1)"),
	clause(`conversation affinity`, "was chosen because it had this conversation"),
	clause(`too little gain from forwarding`, "received the request, and passing it on would have gained too little"),
	clause(`similar cost`, "was as good a choice as any other machine"),
	clause(`faster prefill`, "was chosen because it reads faster"),
	clause(`faster decode`, "was chosen because it writes faster"),
	clause(`less interference`, "was chosen so that other requests would wait less"),
	clause(`shorter queue`, "was chosen because it had less work waiting"),
	clause(`wakes sooner`, "was chosen because it wakes sooner"),
	clause(`model loads sooner`, "was chosen because it loads the model sooner"),
	clause(`model is loaded`, "was chosen because it had the model loaded"),
	clause(`([^;]+) is (asleep|busy with other models)`, "was chosen because $1 was $2"),
	clause(`([^;]+) is a prefill node`, "was chosen because $1 has the role prefill"),
	clause(`replicating a popular prefix`, "was chosen so that it caches a popular prompt too"),
	clause(`lower network latency`, "was chosen because it is quicker to reach"),
	clause(`([^;]+) would evict ([^;]+) \(cost [^;]+`, "was chosen because $1 would have had to unload $2"),
	clause(`estimated TTFT [^;]+, [^;]+`, "was chosen because it was expected to have less to read"),
}

var (
	notLocal = clause(`not local: ([^;]+)`, " could not answer: $1.")
	asides   = []phrase{
		clause(`evicts ([^;]+)`, "The model needed the memory of $1."),
		clause(`last resort after a recent failure`, "Every machine with the model had failed recently."),
	}
)

// whyChosen explains the router's choice; "" if the reason is unknown, or is about another machine.
func whyChosen(reason, machine string) string {
	rest, ok := strings.CutPrefix(reason, machine+": ")
	if !ok {
		return ""
	}
	for _, p := range choices {
		if words := p.of("; " + rest); words != "" {
			return machine + " " + words + "."
		}
	}
	return ""
}

func placementNotes(f Facts) (notes []string) {
	if words := notLocal.of(f.Placement); words != "" {
		notes = append(notes, f.Entry+words)
	}
	for _, p := range asides {
		notes = append(notes, p.of(f.Placement))
	}
	return notes
}
