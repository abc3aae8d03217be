// Package nearest finds the model that a mistyped or incomplete name probably means.
package nearest

import (
	"strings"

	"github.com/agnivade/levenshtein"
)

const (
	// A typo has at most editsMax edits, and one for every lettersPerEdit of the name.
	editsMax, lettersPerEdit = 2, 3
	// prefixMin is the shortest beginning that stands for a name.
	prefixMin = 4
)

// Model returns one of the known names, or "" if none is near. It ignores case, hubs and owners.
func Model(typed string, known []string) (nearest string) {
	want := plain(typed)
	least := min(editsMax, len(want)/lettersPerEdit) + 1
	for _, name := range known {
		if name == typed {
			return ""
		}
		have := plain(name)
		untagged, _, _ := strings.Cut(have, ":")
		if edits := min(levenshtein.ComputeDistance(want, have), levenshtein.ComputeDistance(want, untagged)); edits < least {
			nearest = name
			least = edits
		} else if nearest == "" && len(want) >= prefixMin && strings.HasPrefix(have, want) {
			nearest = name
		}
	}
	return nearest
}

func plain(name string) string {
	return strings.ToLower(strings.TrimSuffix(name[strings.LastIndex(name, "/")+1:], ":latest"))
}
