package gguf

import (
	"bytes"
	"slices"
	"strings"
)

// IsProjector reports whether the file is a multimodal projector (mmproj).
func (f *File) IsProjector() bool { return f.Text("general.architecture") == "clip" }

// CheckNotCompanion refuses a drafter or a projector in the place of a model.
func (f *File) CheckNotCompanion() error {
	switch {
	case f.IsDrafter():
		return &FormatError{Field: "the file", Reason: "is only a draft head for another model, and cannot answer alone; choose the model's own file", Drafter: true}
	case f.IsProjector():
		return &FormatError{Field: "general.architecture", Reason: `is "clip": this is the vision part of a model, not a model; choose the model's own file`, Projector: true}
	}
	return nil
}

// CheckProjector checks that p is a vision projector whose output fits the model f. The rest
// of it is checked by libmtmd, in the worker process.
func (f *File) CheckProjector(p *File) error {
	if vision, _ := p.Bool("clip.has_vision_encoder"); !vision || !p.IsProjector() {
		return refuse("projector: clip.has_vision_encoder", "is not set; only vision projectors are supported")
	}
	width, _ := p.Uint("clip.vision.projection_dim")
	// Older files state the width of CLIP's own head there.
	projects := func(t Tensor) bool {
		return !strings.HasPrefix(t.Name, "v.") && slices.Contains(t.Shape, uint64(f.Embedding))
	}
	if width != uint64(f.Embedding) && !slices.ContainsFunc(p.Tensors, projects) {
		return refuse("projector: clip.vision.projection_dim", "is %d, but the model's embedding length is %d; use the mmproj file published with the model", width, f.Embedding)
	}
	return nil
}

// CheckPart is Check for a file that need only pass ReadPart, such as a projector.
func (w *Writer) CheckPart() (size int64, err error) {
	if size, err = w.Check(); err == nil {
		return size, nil
	}
	head, err := w.header()
	if err == nil {
		_, err = ReadPart(bytes.NewReader(head), size)
	}
	return size, err
}
