package models

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strings"

	"tandem/node/models/gguf"
	"tandem/node/models/safetensors"
)

const maxListing = 16 << 20 // bytes of a repository's listing

// repository is what Hugging Face tells of one, at one of its revisions.
type repository struct {
	revision string // a commit; "" if it does not say
	license  string
	files    []hubFile
}

// planHub finds what a name means in a Hugging Face repository: a GGUF file, or, if there
// is none, weights that are converted into one.
func (s *Store) planHub(ctx context.Context, n Name, tried passed) (*plan, error) {
	repo, err := s.listing(ctx, n)
	if err != nil {
		return nil, err
	}
	untried := func(files []hubFile) []hubFile {
		return slices.DeleteFunc(files, func(f hubFile) bool { _, done := tried[f.path]; return done })
	}
	files := untried(repo.models(n.tag))
	made := &manifest{Origin: hubHost + "/" + n.namespace + "/" + n.model, License: repo.license}
	plan := &plan{made: made}
	f, ok := choose(files, n.tag)
	if !ok {
		f, ok = choose(untried(repo.unlikelyModels()), n.tag)
		plan.unlikely = ok
	}
	if ok {
		plan.candidate = f.path
		for _, path := range siblings(f.path) {
			i := slices.IndexFunc(repo.files, func(f hubFile) bool { return f.path == path })
			if i < 0 {
				return nil, fmt.Errorf("%w: %s/%s lacks %s, a shard of a split model; %s", ErrNotFound, n.namespace, n.model, quote(path), quants(files, ""))
			}
			plan.files = append(plan.files, s.hubSource(n, repo, repo.files[i]))
		}
		var names []string
		for _, other := range repo.files {
			names = append(names, other.path)
		}
		if i := slices.Index(names, cmp.Or(chooseProjector(siblings(f.path)[0], names, true), tried.projector(names))); i >= 0 {
			src := s.hubSource(n, repo, repo.files[i])
			src.adapter, src.projector = true, true
			plan.files = append(plan.files, src)
		}
		// A file that is no smaller than the model is a whole model with such a name.
		if i := slices.Index(names, chooseMTP(siblings(f.path)[0], names, true)); i >= 0 && (repo.files[i].size < f.size || f.size == 0 || isSplit(f.path)) {
			src := s.hubSource(n, repo, repo.files[i])
			src.adapter, src.mtp = true, true
			plan.files = append(plan.files, src)
		}
		if f.quant != "" && matchesTag(f.quant, n.tag) {
			n.tag = f.quant
		}
		made.Origin += "/" + f.path
	} else if parts := s.planParts(n, repo); parts != nil {
		plan.parts, n.tag, made.Revision = parts, parts.kind.String(), repo.revision
	} else {
		err := fmt.Errorf("%w: %s/%s has %s", ErrNotFound, n.namespace, n.model, quants(files, n.tag))
		if len(files) == 0 {
			err = s.withAlternatives(ctx, n, err)
		}
		return nil, err
	}
	made.Name, made.parsed = n.String(), n
	return plan, nil
}

// planParts is how a repository without a fitting GGUF becomes a model; nil: not at all.
func (s *Store) planParts(n Name, repo *repository) *parts {
	p := &parts{sources: map[string]source{}}
	var names []string
	for _, f := range repo.files {
		p.sources[f.path] = s.hubSource(n, repo, f)
		names = append(names, f.path)
	}
	p.small = safetensors.Small(names)
	i := slices.IndexFunc(safetensors.Types, func(t gguf.TensorType) bool { return n.tag == defaultTag || strings.EqualFold(n.tag, t.String()) })
	if p.small == nil || i < 0 {
		return nil
	}
	p.kind = safetensors.Types[i]
	return p
}

// hubSource is where a file of a repository comes from. What an address with a revision
// gives never changes.
func (s *Store) hubSource(n Name, repo *repository, f hubFile) source {
	revision := repo.revision
	if revision == "" {
		revision = "main"
	}
	u := s.web.hub.JoinPath(n.namespace, n.model, "resolve", revision)
	u = u.JoinPath(strings.Split(f.path, "/")...)
	return source{request: request{url: u, token: s.web.token()}, size: f.size, digest: f.digest, fixed: repo.revision != ""}
}

// quants says in words which quantisations could be had instead.
func quants(files []hubFile, wanted string) string {
	var names []string
	for _, f := range files {
		if f.quant != "" && !slices.Contains(names, f.quant) {
			names = append(names, f.quant)
		}
	}
	slices.SortFunc(names, func(a, b string) int { return rank(a) - rank(b) })
	switch {
	case len(files) == 0:
		return "no GGUF file, and no safetensors that could become " + quote(wanted)
	case len(names) == 0:
		return "no file with a quantisation in its name; use the file name as the tag"
	case wanted == "":
		return "its quantisations are " + strings.Join(names, ", ")
	}
	return fmt.Sprintf("no %s, but %s", quote(wanted), strings.Join(names, ", "))
}

// listing asks what a repository has.
func (s *Store) listing(ctx context.Context, n Name) (*repository, error) {
	page := s.web.hub.JoinPath("api", "models", n.namespace, n.model, "revision", "main")
	page.RawQuery = "blobs=true"
	text, _, err := s.web.getSmall(ctx, request{url: page, token: s.web.token()}, maxListing)
	if err != nil {
		var status *StatusError
		refused := errors.As(err, &status) && (status.Status == http.StatusUnauthorized || status.Status == http.StatusForbidden)
		if refused && s.web.token() == "" {
			status.Hint = "there is no such repository, or it is restricted; then set HF_TOKEN or run `hf auth login`"
		}
		return nil, err
	}
	return parseListing(text)
}

var commitPattern = regexp.MustCompile(`^[0-9a-f]{40}$`)

// parseListing reads a listing and keeps the files that can be asked for. Caches of Hugging
// Face leave out sizes and digests; what comes is then checked by its structure alone.
func parseListing(text []byte) (*repository, error) {
	var raw struct {
		Revision string `json:"sha"`
		Card     struct {
			License json.RawMessage `json:"license"` // a text, or a list
		} `json:"cardData"`
		Files []struct {
			Path string `json:"rfilename"`
			Size int64  `json:"size"`
			LFS  struct {
				Digest string `json:"sha256"`
				Size   int64  `json:"size"`
			} `json:"lfs"`
		} `json:"siblings"`
	}
	if err := json.Unmarshal(text, &raw); err != nil {
		return nil, fmt.Errorf("repository listing: %w", err)
	}
	repo := &repository{}
	if commitPattern.MatchString(raw.Revision) {
		repo.revision = raw.Revision
	}
	var license string
	if json.Unmarshal(raw.Card.License, &license) == nil && isLine(license) {
		repo.license = license
	}
	for _, r := range raw.Files {
		if strings.Trim(r.LFS.Digest, "*") == "" { // a gated repository masks them; its download then asks for a token
			r.LFS.Digest = ""
		}
		f := hubFile{path: r.Path, size: max(r.LFS.Size, r.Size), digest: r.LFS.Digest, quant: quantOf(r.Path)}
		if cleanPath(r.Path) && f.size >= 0 && f.size <= maxBlob && (f.digest == "" || hexPattern.MatchString(f.digest)) {
			repo.files = append(repo.files, f)
		}
	}
	return repo, nil
}

// models are the GGUF files of a repository that can be models, or that tag names.
func (r *repository) models(tag string) []hubFile {
	return slices.DeleteFunc(slices.Clone(r.files), func(f hubFile) bool {
		isModel := isModelFile(f.path) && !inMTPFolder(f.path)
		return !isModel && !f.namedBy(tag)
	})
}

// unlikelyModels are the GGUF files that are named like drafters or projectors. Their headers decide.
func (r *repository) unlikelyModels() []hubFile {
	return slices.DeleteFunc(slices.Clone(r.files), func(f hubFile) bool {
		named := isProjectorFile(f.path) || draftPattern.MatchString(strings.ToLower(path.Base(f.path))) || inMTPFolder(f.path)
		return !named || !isGGUF(f.path) || siblings(f.path)[0] != f.path
	})
}

// cleanPath says whether a path of a listing stays what it is in an address.
func cleanPath(p string) bool {
	for part := range strings.SplitSeq(p, "/") {
		if part == "" || part == "." || part == ".." || strings.ContainsAny(part, "\\?#%\x00") {
			return false
		}
	}
	return len(p) <= 1024
}
