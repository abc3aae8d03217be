package models

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"

	"tandem/node/models/gguf"
	"tandem/node/models/safetensors"
)

// Peeked is what is known of a model before its weights are downloaded.
type Peeked struct {
	Name           string
	Header         *gguf.File
	Bytes          int64 // of the download, including the projector
	ProjectorBytes int64
}

// Peek reads the header of the model that Pull would get, and stores nothing.
func (s *Store) Peek(ctx context.Context, what string) (Peeked, error) {
	r, err := parseRef(what)
	if err != nil {
		return Peeked{}, err
	}
	var p Peeked
	err = s.tryPlans(ctx, r, func(plan *plan) (err error) {
		p, err = s.peek(ctx, plan)
		return err
	})
	return p, err
}

func (s *Store) peek(ctx context.Context, plan *plan) (_ Peeked, err error) {
	if plan.parts != nil {
		return s.peekParts(ctx, plan)
	}
	p, shards := Peeked{Name: plan.made.Name}, 0
	var headBytes int64
	for i, part := range plan.announced() {
		if part.projector {
			p.ProjectorBytes = part.Size
		}
		if part.mtp {
			headBytes = part.Size
		}
		if part.Adapter {
			p.Bytes += part.Size
		} else {
			shards = i + 1
		}
	}
	p.Header, err = gguf.ReadShards(shards, func(i int) (io.ReadCloser, int64, error) {
		body, size, err := s.openSource(ctx, plan.files[i])
		p.Bytes += size
		return body, cmp.Or(size, maxBlob), err
	})
	if err != nil {
		return Peeked{}, scrub(err)
	}
	if p.Header.HasMTP() { // a separate head is not downloaded
		p.Bytes -= headBytes
	}
	p.Bytes = max(p.Bytes, p.Header.WeightBytes+p.ProjectorBytes) // a server may announce no size
	return p, nil
}

// openSource requests a file from its start. Its size is 0 if the server does not tell.
func (s *Store) openSource(ctx context.Context, src source) (body io.ReadCloser, size int64, err error) {
	resp, err := s.web.getFile(ctx, src.request)
	if err != nil {
		return nil, 0, err
	}
	if resp.StatusCode != http.StatusOK && resp.StatusCode != http.StatusPartialContent {
		resp.Body.Close()
		return nil, 0, statusError(src.url, resp.StatusCode)
	}
	return resp.Body, cmp.Or(src.size, max(resp.ContentLength, 0)), nil
}

// peekParts describes the GGUF that a conversion would write.
func (s *Store) peekParts(ctx context.Context, plan *plan) (Peeked, error) {
	files := safetensors.Files{}
	for _, name := range plan.parts.small {
		text, _, err := s.web.getSmall(ctx, plan.parts.sources[name].request, safetensors.MaxFileBytes)
		if err != nil {
			return Peeked{}, err
		}
		files[name] = safetensors.File{ReaderAt: bytes.NewReader(text), Size: int64(len(text))}
	}
	m, err := safetensors.Read(files, plan.parts.kind)
	if err != nil {
		return Peeked{}, s.withAlternatives(ctx, plan.made.parsed, fmt.Errorf("%s cannot be converted: %w", plan.made.Origin, err))
	}
	p := Peeked{Name: plan.made.Name}
	for _, name := range m.Shards {
		p.Bytes += cmp.Or(plan.parts.sources[name].size, 2*m.Parameters/int64(len(m.Shards))) // weights are published in 16 bits
	}
	if m.Projector != nil {
		p.ProjectorBytes = m.Projector.Size
	}
	p.Header, err = m.Header()
	return p, err
}
