// Apicheck fails if the module in the current directory has incompatible changes since any of the
// baselines that `apidiff -m -w` wrote, other than those in an allowed.txt beside the baseline. It is
// `apidiff -m -incompatible`, except that it follows aliases: apidiff reports a type that moved
// behind one as changed, and no longer checks its fields and methods.
package main

import (
	"archive/zip"
	"errors"
	"fmt"
	"go/token"
	"go/types"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/gcexportdata"
	"golang.org/x/tools/go/packages"
)

const module = "tandem"

func main() {
	log.SetFlags(0)
	if len(os.Args) < 2 {
		log.Fatal("usage: apicheck RELEASE/api.zip...")
	}
	if err := run(os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

func run(baselines []string) error {
	loaded, err := packages.Load(&packages.Config{Mode: packages.NeedName | packages.NeedTypes}, module+"/...")
	if err != nil {
		return err
	}
	if packages.PrintErrors(loaded) > 0 {
		return errors.New("the module does not compile")
	}
	var failures []error
	for _, baseline := range baselines {
		failures = append(failures, check(baseline, loaded))
	}
	return errors.Join(failures...)
}

func check(baseline string, loaded []*packages.Package) error {
	released, err := readBaseline(baseline)
	if err != nil {
		return err
	}
	dir := filepath.Dir(baseline)
	allowed, err := os.ReadFile(filepath.Join(dir, "allowed.txt"))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	var broken []string
	for _, change := range compare(released, loaded).Changes {
		if line := "- " + change.Message; !change.Compatible && !slices.Contains(strings.Split(string(allowed), "\n"), line) {
			broken = append(broken, line)
		}
	}
	if len(broken) > 0 {
		return fmt.Errorf("apidiff: incompatible with %s:\n%s", filepath.Base(dir), strings.Join(broken, "\n"))
	}
	fmt.Println("apidiff: compatible with", filepath.Base(dir))
	return nil
}

// compare leaves the loaded packages as they were, because each release adopts other aliases.
func compare(released []*types.Package, loaded []*packages.Package) apidiff.Report {
	adopted := adoptions{}
	defer adopted.undo()
	var current []*types.Package
	for _, old := range released {
		adopted.adoptAliases(old, old)
		for _, p := range loaded {
			if p.PkgPath == old.Path() {
				adopted.adoptAliases(p.Types, old)
				adopted.adoptImportedAliases(p.Types, old)
				current = append(current, p.Types)
			}
		}
	}
	return apidiff.ModuleChanges(&apidiff.Module{Path: module, Packages: released}, &apidiff.Module{Path: module, Packages: current})
}

// adoptions holds the original of each name that adoptAliases has overwritten.
type adoptions map[*types.TypeName]types.TypeName

func (a adoptions) undo() {
	for name, original := range a {
		*name = original
	}
}

// adoptAliases makes p the home of each type that it exports through an alias, if the type is
// internal or the released version of p defined it.
func (a adoptions) adoptAliases(p, released *types.Package) {
	for _, name := range p.Scope().Names() {
		alias, ok := p.Scope().Lookup(name).(*types.TypeName)
		if !ok || !alias.Exported() || !alias.IsAlias() {
			continue
		}
		target, ok := types.Unalias(alias.Type()).(*types.Named)
		if !ok || target.Obj().Pkg() == nil {
			continue
		}
		before, existed := released.Scope().Lookup(name).(*types.TypeName)
		if isInternal(target.Obj().Pkg().Path()) || existed && !before.IsAlias() {
			if _, saved := a[target.Obj()]; !saved {
				a[target.Obj()] = *target.Obj()
			}
			*target.Obj() = *types.NewTypeName(token.NoPos, p, name, target)
		}
	}
}

// adoptImportedAliases does the same for the packages of other modules that p imports. For example,
// json.RawMessage is an alias of jsontext.Value since Go 1.27.
func (a adoptions) adoptImportedAliases(p, released *types.Package) {
	for _, before := range released.Imports() {
		if strings.HasPrefix(before.Path(), module+"/") {
			continue
		}
		for _, now := range p.Imports() {
			if now.Path() == before.Path() {
				a.adoptAliases(before, before)
				a.adoptAliases(now, before)
			}
		}
	}
}

func isInternal(path string) bool { return strings.Contains(path+"/", "/internal/") }

// readBaseline returns the public packages of a release.
func readBaseline(file string) (public []*types.Package, err error) {
	archive, err := zip.OpenReader(file)
	if err != nil {
		return nil, err
	}
	defer archive.Close()
	files, imports := token.NewFileSet(), map[string]*types.Package{}
	for _, entry := range archive.File {
		path, ok := strings.CutSuffix(entry.Name, ".x")
		if !ok || isInternal(path) {
			continue
		}
		r, err := entry.Open()
		if err != nil {
			return nil, err
		}
		p, err := gcexportdata.Read(r, files, imports, path)
		if err = errors.Join(err, r.Close()); err != nil {
			return nil, err
		}
		public = append(public, p)
	}
	if len(public) == 0 {
		return nil, errors.New(file + " records no package")
	}
	return public, nil
}
