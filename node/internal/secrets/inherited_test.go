package secrets

import (
	"fmt"
	"slices"
	"testing"

	"tandem/node/api"
)

func TestWithdrawnKeysOfAPeer(t *testing.T) {
	first := peerPolicy{}.replacedBy(policy{Keys: []string{"kept", "leaked"}}, "server")
	second := first.replacedBy(policy{Keys: []string{"kept", "new"}}, "server")
	if told := first.without(second.Withdrawn); !slices.Equal(told.Keys, []string{"kept"}) || !slices.Equal(told.Withdrawn, second.Withdrawn) {
		t.Errorf("a node that hears of the change has %+v", told)
	}
	if back := second.replacedBy(first.policy, "server"); !slices.Equal(back.Withdrawn, []string{keyDigest("new")}) {
		t.Errorf("after the owner has restored a key: %+v", back)
	}
	for i := range 2 * api.MaxKeys {
		second = second.replacedBy(policy{Keys: []string{fmt.Sprint(i)}}, "server")
	}
	if len(second.Withdrawn) != api.MaxKeys || !slices.Contains(second.Withdrawn, keyDigest(fmt.Sprint(2*api.MaxKeys-2))) {
		t.Errorf("it remembers %d withdrawals, or not the last", len(second.Withdrawn))
	}
}
