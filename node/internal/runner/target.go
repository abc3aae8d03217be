package runner

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"tandem/node/engine"
	"tandem/node/internal/contract"
	"tandem/node/internal/reports"
	"tandem/node/models"
)

// ByDigest finds a model of this machine by the digest of its file.
func (rn *Runner) ByDigest(digest string) (models.Model, bool) {
	list, err := rn.store.List(rn.env.Stopping)
	i := slices.IndexFunc(list, func(m models.Model) bool { return m.Digest == digest })
	if err != nil || digest == "" || i < 0 {
		return models.Model{}, false
	}
	return list[i], true
}

// ResolveLocal finds a model of this machine for another node: by the digest of its
// file, since names are free and tokens of another vocabulary mean nothing.
func (rn *Runner) ResolveLocal(name, digest string) (reports.Target, error) {
	m, err := rn.store.Resolve(name)
	if err == nil && digest != "" && m.Digest == digest {
		return reports.Target{Model: m, Local: true}, nil
	}
	if m, ok := rn.ByDigest(digest); ok {
		return reports.Target{Model: m, Local: true}, nil
	}
	if err == nil {
		return reports.Target{}, fmt.Errorf("model %s is a different file on this node (digest %.16s, expected %.16s): %w", name, m.Digest, digest, models.ErrNotFound)
	}
	if _, broken := errors.AsType[*models.BrokenError](err); broken { // since this node reported it
		return reports.Target{}, contract.Busy(http.StatusServiceUnavailable, time.Second, "on node %s, %v", rn.env.Config.Name, err)
	}
	return reports.Target{}, err
}

// resolveUnchanged finds the local model that a request has resolved earlier. If that has been
// deleted or replaced since, the refusal lets the request go to another node.
func (rn *Runner) resolveUnchanged(spec engine.Spec) (models.Model, error) {
	m, err := rn.store.Resolve(spec.Model)
	_, broken := errors.AsType[*models.BrokenError](err) // since the request resolved it
	deleted := errors.Is(err, models.ErrNotFound)
	replaced := err == nil && (m.Path != spec.Path || m.Variant() != spec.Variant || spec.Digest != "" && m.Digest != spec.Digest)
	if broken || deleted || replaced {
		return m, contract.Busy(http.StatusServiceUnavailable, time.Second, "model %s was deleted or replaced on node %s while it was loading; try again", spec.Model, rn.env.Config.Name)
	}
	return m, err
}
