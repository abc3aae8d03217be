package library

import (
	"context"
	"fmt"
)

// provideDraft makes the model of --draft-model available.
func (pv *Provider) provideDraft(ctx context.Context) error {
	ref := pv.env.Config.DraftModel
	if ref == "" || pv.env.Config.Speculate == "off" {
		return nil
	}
	name, err := pv.provideFlagged(ctx, ref)
	if err != nil {
		return fmt.Errorf("--draft-model %s: %w", ref, err)
	}
	pv.runner.SetDraftModel(name)
	return nil
}
