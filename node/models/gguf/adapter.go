package gguf

import (
	"errors"
	"strings"
)

// CheckAdapter checks that the file at path is a LoRA adapter for the model f, and
// returns the bytes of its weights.
func (f *File) CheckAdapter(path string) (int64, error) {
	a, _, err := openHeader(path, false)
	if err == nil {
		err = asError(f.fitsAdapter(a))
	}
	if format, ok := errors.AsType[*FormatError](err); ok {
		return 0, refuse("LoRA adapter: "+format.Field, "%s", format.Reason)
	}
	if err != nil {
		return 0, err
	}
	var bytes int64
	for _, t := range a.Tensors {
		bytes += t.Bytes
	}
	return bytes, nil
}

func (f *File) fitsAdapter(a *File) *FormatError {
	for _, want := range [][2]string{{"general.type", "adapter"}, {"adapter.type", "lora"}, {"general.architecture", f.Architecture}} {
		if got := a.Text(want[0]); got != want[1] {
			return refuse(want[0], "is %s, expected %q", quote(got), want[1])
		}
	}
	if alpha, ok := a.Metadata["adapter.lora.alpha"]; ok {
		if _, ok := alpha.(float32); !ok {
			return refuse("adapter.lora.alpha", "is of type %s, expected float32", typeName(alpha))
		}
	}
	if _, ok := a.Metadata["adapter.alora.invocation_tokens"]; ok {
		return refuse("adapter.alora.invocation_tokens", "is set: activated LoRA is not supported")
	}
	base, own := f.tensorsByName(), a.tensorsByName()
	for _, t := range a.Tensors {
		if strings.HasSuffix(t.Name, "_norm.weight") { // llama.cpp ignores these
			continue
		}
		name := t.Name[:max(len(t.Name)-len(".lora_a"), 0)]
		w, down, up := base[name], own[name+".lora_a"], own[name+".lora_b"]
		switch {
		case down == nil || up == nil || t.Name != down.Name && t.Name != up.Name:
			return refuse("tensor "+t.Name, "is not one of a .lora_a and .lora_b pair")
		case w == nil:
			return refuse("tensor "+name, "is not in the model; use the base model that the adapter was trained on")
		case !fitsPair(w, down, up):
			return refuse("tensor "+name, "has the shapes %v and %v, which do not fit the model's %v; use the base model that the adapter was trained on", down.Shape, up.Shape, w.Shape)
		}
	}
	return nil
}

// fitsPair reports whether the product of two low-rank matrices has the shape of w.
func fitsPair(w, a, b *Tensor) bool {
	for i := 2; i < maxDims; i++ {
		if a.dim(i) != w.dim(i) || b.dim(i) != w.dim(i) {
			return false
		}
	}
	if strings.HasSuffix(w.Name, "token_embd.weight") { // a is transposed: its rows are looked up
		return b.dim(1) == w.dim(0) && a.dim(1) == w.dim(1) && a.dim(0) == b.dim(0)
	}
	return a.dim(0) == w.dim(0) && b.dim(1) == w.dim(1) && a.dim(1) == b.dim(0)
}

func (f *File) tensorsByName() map[string]*Tensor {
	byName := make(map[string]*Tensor, len(f.Tensors))
	for i := range f.Tensors {
		byName[f.Tensors[i].Name] = &f.Tensors[i]
	}
	return byName
}
