package doctor

// layouts repeats what the running node's planner has chosen.
func (d *doctor) layouts() {
	const name = "layout"
	if d.Running == nil {
		return
	}
	split := map[string]bool{}
	for _, p := range d.Running.Pipelines {
		split[p.Model] = true
		d.ok(name, "%s: %s", p.Model, p.Reason)
	}
	for _, m := range d.Running.Models {
		if plan := m.Plan(); plan != "" && !split[m.Name] {
			d.ok(name, "%s: %s", m.Name, plan)
		}
	}
	if advice := d.Running.TrialAdvice(); advice != "" {
		d.ok(name, "%s", advice)
	}
}
