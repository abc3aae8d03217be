package habit

import "testing"

func TestUsualLength(t *testing.T) {
	visit := func(model string, requests, mean, longest int64) Visit {
		return Visit{Model: model, Longest: longest, Load: Load{Requests: requests, PromptTokens: requests * mean}}
	}
	agent, title, chat := visit("m", 30, 40000, 72000), visit("m", 1, 300, 300), visit("m", 20, 1500, 3000)
	for name, c := range map[string]struct {
		history History
		want    int64
	}{
		"no use":                   {History{visit("other", 30, 40000, 72000)}, 0},
		"titles change nothing":    {History{agent, title, title, title}, 72000},
		"an agent beside chats":    {History{agent, chat, chat}, 72000},
		"one document":             {History{chat, visit("m", 1, 90000, 90000)}, 3000},
		"one document in a chat":   {History{visit("m", 40, 3000, 90000)}, 9000},
		"chats replace the agent":  {History{agent, visit("m", 300, 1500, 3000)}, 3000},
		"the agent replaces chats": {History{visit("m", 300, 1500, 3000), visit("m", 300, 40000, 72000)}, 72000},
	} {
		if _, got := c.history.Usual("m"); got != c.want {
			t.Errorf("%s: %d tokens, want %d", name, got, c.want)
		}
	}
}
