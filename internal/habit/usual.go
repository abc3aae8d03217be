package habit

import (
	"cmp"
	"slices"
)

// usualRequests is how many of a model's last requests describe its use.
const usualRequests = 256

// Usual sums the last visits of a model, and returns the prompt length that covers those with three
// quarters of their requests. One long document among many short requests does not count as a long conversation.
func (h History) Usual(model string) (load Load, longest int64) {
	var visits []Visit
	for _, v := range slices.Backward(h) {
		if v.Model == model && load.Requests < usualRequests {
			v.Longest = min(v.Longest, 3*v.PromptTokens/max(v.Requests, 1))
			visits = append(visits, v)
			load.add(v.Load)
		}
	}
	slices.SortFunc(visits, func(a, b Visit) int { return cmp.Compare(a.Longest, b.Longest) })
	var covered int64
	for _, v := range visits {
		if covered += v.Requests; 4*covered >= 3*load.Requests {
			return load, v.Longest
		}
	}
	return load, 0
}
