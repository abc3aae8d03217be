package models

import (
	"cmp"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"unicode"

	"tandem/node/models/gguf"
)

func isProjectorFile(file string) bool {
	return isGGUF(path.Base(file)) && strings.Contains(strings.ToLower(path.Base(file)), "mmproj")
}

// familyOf reduces a file name to the words that a model's quantisations and projectors share,
// each followed by a space.
func familyOf(file string) (family string) {
	name := splitPattern.ReplaceAllString(stem(path.Base(file)), "")
	name = strings.Replace(name, strings.ToLower(quantOf(path.Base(file))), "", 1)
	for word := range strings.FieldsFuncSeq(name, func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }) {
		if word != "mmproj" && word != "model" && word != "ggml" {
			family += word + " "
		}
	}
	return family
}

// projectorPreference lists types from worst to best. Vision encoders suffer from quantisation,
// and BF16 is slow on many GPUs.
var projectorPreference = []string{"F32", "BF16", "Q8_0", "FP16", "F16"}

// chooseProjector returns the projector among files that belongs to a model, or "". Another
// model's projector may load and give nonsense, so the names must leave no doubt, unless the
// files are one repository with one family of projectors.
func chooseProjector(model string, files []string, repository bool) string {
	return neighboursOf(files).projector(model, repository)
}

func (n neighbours) projector(model string, repository bool) string {
	all, files := n.projectors, n.all
	if len(all) == 0 || !isModelFile(model) {
		return ""
	}
	family := familyOf(model)
	fitting := slices.DeleteFunc(slices.Clone(all), func(p string) bool {
		prefix := familyOf(p)
		rival := func(f string) bool {
			return isModelFile(f) && familyOf(f) != family && strings.HasPrefix(familyOf(f), prefix)
		}
		return prefix != family && (!strings.HasPrefix(family, prefix) || slices.ContainsFunc(files, rival))
	})
	if repository && !slices.ContainsFunc(all, func(p string) bool { return familyOf(p) != familyOf(all[0]) }) {
		fitting = all
	}
	if len(fitting) == 0 {
		return ""
	}
	quality := func(p string) int { return slices.Index(projectorPreference, quantOf(p)) }
	return slices.MaxFunc(fitting, func(a, b string) int {
		return cmp.Or(len(familyOf(a))-len(familyOf(b)), quality(a)-quality(b), strings.Compare(b, a))
	})
}

// withProjector adds the projector that lies beside a model's files. Repositories
// put a split model into a directory named after its quantisation, and the projector beside that.
func withProjector(parts []Part, beside neighbours) []Part {
	dir, model := filepath.Split(parts[0].Path)
	name := beside.projector(model, false)
	if quant := quantOf(model); name == "" && quant != "" && strings.EqualFold(filepath.Base(dir), quant) {
		dir = filepath.Dir(filepath.Clean(dir))
		name = chooseProjector(model, dirNames(dir, maxManifests), false)
	}
	if name != "" {
		return append(parts, Part{Path: filepath.Join(dir, name), Adapter: true, optional: true})
	}
	return parts
}

// projectorHeader returns the header of a file if it is a projector.
func projectorHeader(path string) *gguf.File {
	if f, err := openAlone(path); err == nil && f.IsProjector() {
		return f
	}
	return nil
}
