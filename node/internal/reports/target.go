package reports

import (
	"cmp"

	"tandem/node/models"
)

// Target is a model that requests may name: on this machine, or on other nodes.
type Target struct {
	models.Model
	Local bool
}

// Key tells models apart that nodes may call by different names.
func (t Target) Key() string { return cmp.Or(t.Digest, t.Name) }

// PrefillKey tells what is computed of a model for other nodes from what it answers.
func (t Target) PrefillKey() string { return t.Key() + " for others" }
