package node

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"tandem/node/api"
	"tandem/node/internal/catalog"
	"tandem/node/internal/contract"
	"tandem/node/internal/fleet"
	"tandem/node/internal/library/alias"
	"tandem/node/internal/upstream"
	"tandem/scheduler"
)

// AliasStatus is an entry of /admin/models/alias.
type AliasStatus = alias.Status

// aliasModels implements alias.Models.
type aliasModels struct{ node *Node }

func (m aliasModels) List(ctx context.Context) ([]contract.Model, error) {
	m.node.fleet.AwaitViews(ctx)
	return m.node.upstreams.Catalog().List(ctx)
}

func (m aliasModels) Wait(ctx context.Context, model string) (fleet.Wait, error) {
	m.node.fleet.AwaitViews(ctx)
	if route := m.node.upstreams.Route(ctx, model); route != nil {
		return route.Wait()
	}
	target, err := m.node.library.Names.ResolveWeights(model)
	if err != nil {
		return fleet.Wait{}, err
	}
	wait, err := m.node.fleet.Router.Wait(target.Name, &target, nil)
	if _, unreported := errors.AsType[*scheduler.UnknownModelError](err); unreported && (target.Local || target.Digest == "") { // this node or a peer has just got it
		return fleet.Wait{}, nil
	}
	return wait, err
}

func (m aliasModels) Limits(ctx context.Context, model contract.Model) (replicas []contract.Limits) {
	native := true
	if route := m.node.upstreams.Route(ctx, model.Name); route != nil {
		replicas, native = route.Limits()
	}
	if !native {
		return replicas
	}
	replicas = append(replicas, alias.LimitsOf(model))
	for _, peer := range m.node.fleet.Catalog.ServingName(model.Name) {
		replicas = append(replicas, alias.LimitsOf(peer.Model))
	}
	return replicas
}

func (m aliasModels) Load(ctx context.Context, model string) error {
	_, err := m.node.Generate(ctx, &api.Request{Model: model, LoadOnly: true, N: 1}, discard{})
	return err
}

// discard is the sink of a request without output.
type discard struct{}

func (discard) Accepted(api.Accepted)        {}
func (discard) Delta(int, api.Delta) error   { return nil }
func (discard) Finish(int, api.Finish) error { return nil }

// aliasAPI implements api.Aliases.
type aliasAPI struct{ *alias.Aliases }

func (a aliasAPI) SetAlias(ctx context.Context, name string, models []string, wait time.Duration) (any, error) {
	return a.Set(ctx, name, models, wait)
}

func (a aliasAPI) DeleteAlias(ctx context.Context, name string) (any, error) {
	return map[string]string{"deleted": name}, a.Delete(ctx, name)
}

func (a aliasAPI) ListAliases(ctx context.Context) (any, error) {
	return map[string]any{"aliases": a.All(ctx)}, nil
}

func (a aliasAPI) Current(ctx context.Context, name string) (model, reason string) {
	s, _ := a.Status(ctx, name)
	return s.Current, s.Reason
}

// aliasCatalog adds the aliases to the API's library. Each is described as the model that would
// answer now, with the capabilities of the others. An alias hides a model that a node brings along under its name.
type aliasCatalog struct {
	upstream.Catalog
	aliases *alias.Aliases
	chosen  func() string // the cluster's default model, or ""
}

func asAlias(m contract.Model, s alias.Status, models []contract.Model) contract.Model {
	m.Capabilities = alias.Capabilities(m, s.Models, models)
	m.Name, m.AliasFor, m.Source, m.Default = s.Name, s.Current, "alias for "+strings.Join(s.Models, ", "), false
	return m
}

// List implements api.Library. It omits an alias whose models have all been deleted.
func (c aliasCatalog) List(ctx context.Context) ([]contract.Model, error) {
	models, err := c.Catalog.List(ctx)
	if err != nil {
		return nil, err
	}
	named := func(name string) func(contract.Model) bool {
		return func(m contract.Model) bool { return catalog.SameName(m.Name, name) }
	}
	list := slices.Clone(models)
	for _, s := range c.aliases.All(ctx) {
		if i := slices.IndexFunc(models, named(s.Current)); i >= 0 {
			list = append(slices.DeleteFunc(list, named(s.Name)), asAlias(models[i], s, models))
		}
	}
	if at := slices.IndexFunc(list, named(c.chosen())); at >= 0 && list[at].AliasFor != "" {
		for i := range list {
			list[i].Default = i == at
		}
	}
	return list, nil
}

// Show implements api.Library.
func (c aliasCatalog) Show(ctx context.Context, name string) (api.ModelDetail, error) {
	return c.show(ctx, name, c.Catalog.Show)
}

// ShowVerbose implements api.VerboseLibrary.
func (c aliasCatalog) ShowVerbose(ctx context.Context, name string) (api.ModelDetail, error) {
	return c.show(ctx, name, c.Catalog.ShowVerbose)
}

func (c aliasCatalog) show(ctx context.Context, name string, show func(context.Context, string) (api.ModelDetail, error)) (api.ModelDetail, error) {
	s, ok := c.aliases.Status(ctx, name)
	if !ok {
		return show(ctx, name)
	}
	models, err := c.Catalog.List(ctx)
	if err != nil {
		return api.ModelDetail{}, err
	}
	detail, err := show(ctx, s.Current)
	detail.Model = asAlias(detail.Model, s, models)
	return detail, err
}

// refuseAlias is the error for an operation on a model's files, if the name is an alias.
func (c aliasCatalog) refuseAlias(name string) error {
	models := c.aliases.Members(name)
	if models == nil {
		return nil
	}
	return contract.BadRequest("model", "model: %q is an alias for %s; name a model, or remove the alias with `tandem models unalias`", name, strings.Join(models, ", "))
}

// Create implements api.Library.
func (c aliasCatalog) Create(ctx context.Context, m api.CreateModel) error {
	for _, name := range []string{m.Name, m.From} {
		if err := c.refuseAlias(name); err != nil {
			return err
		}
	}
	return c.Catalog.Create(ctx, m)
}

// Copy implements api.Library.
func (c aliasCatalog) Copy(ctx context.Context, from, to string) error {
	return c.Create(ctx, api.CreateModel{Name: to, From: from})
}

// Pull implements api.Library.
func (c aliasCatalog) Pull(ctx context.Context, ref string, progress func(api.PullProgress)) error {
	return c.PullFor(ctx, ref, nil, false, progress)
}

// PullFor does not ask a registry for the name of an alias.
func (c aliasCatalog) PullFor(ctx context.Context, ref string, to []string, all bool, progress func(api.PullProgress)) error {
	if err := c.refuseAlias(ref); err != nil {
		return err
	}
	return c.Catalog.PullFor(ctx, ref, to, all, progress)
}

// Remove deletes a model, even one that an alias hides, but never an alias.
func (c aliasCatalog) Remove(ctx context.Context, name string, local bool) (contract.Removal, error) {
	left, err := c.Catalog.Remove(ctx, name, local)
	refusal, refused := errors.AsType[*contract.Error](err)
	if isAlias := c.refuseAlias(name); isAlias != nil && refused && refusal.Status == http.StatusNotFound {
		return left, isAlias
	}
	return left, err
}
