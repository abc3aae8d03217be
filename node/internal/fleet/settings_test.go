package fleet

import (
	"testing"

	"tandem/cluster/quorum"
	"tandem/scheduler"
)

func TestTheFlagDisaggOverridesTheClusterSetting(t *testing.T) {
	for flag, want := range map[string]scheduler.Disagg{"auto": "always", "never": "never", "dynamo": "dynamo"} {
		fl := reportingPeers()
		fl.env.Config.Disagg = flag
		fl.Router.Apply(quorum.State{Settings: map[string]string{"disagg": "always"}})
		if got := fl.Router.Disagg(); got != want {
			t.Errorf("--disagg %s under the setting always: %s, want %s", flag, got, want)
		}
	}
}
