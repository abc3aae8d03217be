package household

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"tandem/internal/habit"
)

// Remember gives a stopped node four weeks of history, in which a model was used for ten minutes on
// the node named servedBy, each day at the clock time of usual. It keeps the visits that the node has.
func (m *Machine) Remember(model, servedBy string, usual time.Time) {
	m.house.t.Helper()
	file := filepath.Join(m.DataDir(), "history", "habits.json")
	stored := struct {
		Version int           `json:"version"`
		Visits  habit.History `json:"visits"`
	}{Version: 1}
	if data, err := os.ReadFile(file); err == nil {
		m.house.check(json.Unmarshal(data, &stored))
	}
	for back := 1; back <= 28; back++ {
		first := usual.AddDate(0, 0, -back)
		stored.Visits = append(stored.Visits, habit.Visit{Model: model, Entry: "past", Node: servedBy, First: first.Unix(), Last: first.Add(10 * time.Minute).Unix(),
			Longest: 100, Load: habit.Load{Requests: 10, PromptTokens: 1000, OutputTokens: 100, Milliseconds: 10_000}})
	}
	data, err := json.Marshal(stored)
	m.house.check(err)
	m.house.check(os.MkdirAll(filepath.Dir(file), 0o700))
	m.house.check(os.WriteFile(file, data, 0o600))
}

// Set changes a cluster setting, and waits a second for it to spread.
func (m *Machine) Set(name, value string) {
	m.house.t.Helper()
	if status, _, body := m.Post("/admin/cluster/settings", fmt.Sprintf(`{"name":%q,"value":%q}`, name, value)); status != http.StatusOK {
		m.house.t.Fatalf("cannot set %s to %s: %d %s", name, value, status, body)
	}
	<-time.After(time.Second)
}

func (h *House) check(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}
