// Apicheck prints the incompatible changes of the module in the current directory since a
// baseline that `apidiff -m -w` wrote. It is `apidiff -m -incompatible`, except that it follows
// aliases: apidiff reports a type that moved behind one as changed, and no longer checks its
// fields and methods.
package main

import (
	"archive/zip"
	"errors"
	"go/token"
	"go/types"
	"log"
	"os"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/gcexportdata"
	"golang.org/x/tools/go/packages"
)

const module = "tandem"

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("usage: apicheck BASELINE.zip")
	}
	if err := run(os.Args[1]); err != nil {
		log.Fatal(err)
	}
}

func run(baseline string) error {
	released, err := readBaseline(baseline)
	if err != nil {
		return err
	}
	loaded, err := packages.Load(&packages.Config{Mode: packages.NeedName | packages.NeedTypes}, module+"/...")
	if err != nil {
		return err
	}
	if packages.PrintErrors(loaded) > 0 {
		return errors.New("the module does not compile")
	}
	var current []*types.Package
	for _, old := range released {
		adoptAliases(old, old)
		for _, p := range loaded {
			if p.PkgPath == old.Path() {
				adoptAliases(p.Types, old)
				current = append(current, p.Types)
			}
		}
	}
	report := apidiff.ModuleChanges(&apidiff.Module{Path: module, Packages: released}, &apidiff.Module{Path: module, Packages: current})
	return report.TextIncompatible(os.Stdout, false)
}

// adoptAliases makes p the home of each type that it exports through an alias, if the type is
// internal or the released version of p defined it.
func adoptAliases(p, released *types.Package) {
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
			*target.Obj() = *types.NewTypeName(token.NoPos, p, name, target)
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
