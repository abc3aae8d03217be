package reason

// Factor is what decided a placement. Its values are neither stored nor sent.
type Factor uint8

// The factors. The first group needs no comparison of costs.
const (
	Unknown Factor = iota
	OnlyNode
	OnlyAvailable
	OnlyWithModel
	OnlyEligible // Detail says why the others were not
	PipelineHead
	Ordered
	Preset // Detail is the preset's own explanation

	Affinity
	NotWorthForwarding
	SimilarCost
	CachedPrefix
	FasterPrefill
	FasterDecode
	LaterTurns
	LessInterference
	ShorterQueue
	WakesSooner
	LoadsSooner
	ModelLoaded
	RivalAsleep
	RivalBusy
	RivalPrefills
	RivalEvicts
	AtHome
	PopularPrefix
	LowerLatency

	factorCount
)

// IsRoutine reports whether a request went where its user would expect it to.
func (f Factor) IsRoutine() bool {
	return f == OnlyWithModel || f == Affinity || f == CachedPrefix || f == NotWorthForwarding || f == SimilarCost
}

// wordings has each factor's clause in the header, and its words after the node's name in the story.
// A clause is empty where another one states the fact.
var wordings = [factorCount]struct{ header, story string }{
	OnlyNode:      {"only node in the cluster", ""},
	OnlyAvailable: {"only available node with the model", "was the only available machine with the model"},
	OnlyWithModel: {"only node with the model", "was the only available machine with the model"},
	OnlyEligible:  {"only eligible node ({detail})", "was the only machine that could answer ({detail})"},
	PipelineHead:  {"pipeline head", ""},
	Ordered:       {"ordered by the request", ""},
	Preset:        {"{detail}", ""},

	Affinity:           {"conversation affinity", "was chosen because it had this conversation"},
	NotWorthForwarding: {"too little gain from forwarding", "received the request, and passing it on would have gained too little"},
	SimilarCost:        {"similar cost", "was as good a choice as any other machine"},
	CachedPrefix:       {"", "was chosen because it was expected to have less to read"},
	FasterPrefill:      {"faster prefill", "was chosen because it reads faster"},
	FasterDecode:       {"faster decode", "was chosen because it writes faster"},
	LaterTurns:         {"faster for later turns", "was chosen because the conversation's next turns will be faster there"},
	LessInterference:   {"less interference", "was chosen so that other requests would wait less"},
	ShorterQueue:       {"shorter queue", "was chosen because it had less work waiting"},
	WakesSooner:        {"wakes sooner", "was chosen because it wakes sooner"},
	LoadsSooner:        {"model loads sooner", "was chosen because it loads the model sooner"},
	ModelLoaded:        {"model is loaded", "was chosen because it had the model loaded"},
	RivalAsleep:        {"{rival} is asleep", "was chosen because {rival} was asleep"},
	RivalBusy:          {"{rival} is busy with other models", "was chosen because {rival} was busy with other models"},
	RivalPrefills:      {"{rival} is a prefill node", "was chosen because {rival} has the role prefill"},
	RivalEvicts:        {"", "was chosen because {rival} would have had to unload {evicts}"},
	AtHome:             {"the model fits beside the others there", "was chosen because the model fits beside the others there"},
	PopularPrefix:      {"replicating a popular prefix", "was chosen so that it caches a popular prompt too"},
	LowerLatency:       {"lower network latency", "was chosen because it is quicker to reach"},
}
