package library

import (
	"context"
	"slices"

	"tandem/cluster/quorum"
	"tandem/node/internal/catalog"
	"tandem/node/internal/contract"
)

// DefaultSetting is the cluster setting that names the model for requests that name none. It
// overrides each node's own default for as long as some node can serve that model.
const DefaultSetting = "default_model"

const noChoice = "auto"

// ApplyDefault takes in the cluster's choice of the default model.
func (l *Library) ApplyDefault(s quorum.State) {
	name := s.Value(DefaultSetting)
	if name == noChoice {
		name = ""
	}
	first := s.Value(quorum.FirstModel)
	former, _ := l.Provider.first.Swap(first).(string)
	if name != l.runner.Readiness.Chosen() || first != former {
		l.runner.Readiness.SetChosen(name)
		l.env.Go(l.reportChanged) // a node that joins copies the model that the report marks
	}
}

// CheckDefault returns the value of DefaultSetting for a name, which may be a short one.
func (l *Library) CheckDefault(ctx context.Context, name string) (string, error) {
	if name == "" || name == noChoice {
		return "", nil
	}
	list, err := l.List(ctx)
	if err != nil {
		return "", err
	}
	var names []string
	for _, m := range list {
		if slices.Contains(m.Capabilities, "completion") {
			names = append(names, m.Name)
		}
	}
	if full := meantAmong(name, names); full != "" {
		return full, nil
	}
	return "", contract.BadRequest("value", "%s: %.100q is no model of this cluster that generates text; allowed: one that `tandem models` lists, or auto", DefaultSetting, name)
}

// markChosen makes the cluster's choice the only default of a list, if it is among the first
// available entries. Those after them are away.
func (l *Library) markChosen(list []contract.Model, available int) []contract.Model {
	for _, chosen := range l.Provider.clusterDefaults() {
		at := slices.IndexFunc(list[:available], func(m contract.Model) bool { return chosen != "" && catalog.SameName(m.Name, chosen) })
		if at < 0 {
			continue
		}
		for i := range list {
			list[i].Default = i == at
		}
		break
	}
	return list
}
