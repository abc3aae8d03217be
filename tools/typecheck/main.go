// Command typecheck checks the types of a module's packages and tests for other systems:
//
//	typecheck windows/amd64 darwin/arm64
//
// It compiles nothing and needs no C compiler. In files that use cgo it checks all but the names from C.
package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

func main() {
	if len(os.Args) < 2 {
		fmt.Fprintln(os.Stderr, "usage: typecheck GOOS/GOARCH...")
		os.Exit(2)
	}
	c, status := newChecker("."), 0
	for _, target := range os.Args[1:] {
		for _, fault := range c.check(target) {
			fmt.Fprintf(os.Stderr, "%s: %s\n", target, fault)
			status = 1
		}
	}
	os.Exit(status)
}

// listed is a package as `go list -json` prints it.
type listed struct {
	ImportPath, Dir   string
	GoFiles, CgoFiles []string
	ImportMap         map[string]string
	DepOnly           bool
	Error             *struct{ Err string }
}

// checker parses each file once for all targets.
type checker struct {
	dir    string
	set    *token.FileSet
	parsed map[string]*ast.File
}

func newChecker(dir string) *checker {
	return &checker{dir, token.NewFileSet(), map[string]*ast.File{}}
}

// check returns the faults of one target, such as windows/amd64.
func (c *checker) check(target string) (faults []string) {
	goos, goarch, _ := strings.Cut(target, "/")
	list := exec.Command("go", "list", "-e", "-deps", "-test", "-json=ImportPath,Dir,GoFiles,CgoFiles,ImportMap,DepOnly,Error", "./...")
	list.Dir, list.Stderr = c.dir, os.Stderr
	list.Env = append(os.Environ(), "GOOS="+goos, "GOARCH="+goarch, "CGO_ENABLED=1")
	out, err := list.Output()
	if err != nil || len(out) == 0 {
		return []string{fmt.Sprintf("go list found no packages: %v", err)}
	}
	report := func(fault string) {
		if !slices.Contains(faults, fault) { // a package is listed with and without its tests
			faults = append(faults, fault)
		}
	}
	checked := map[string]*types.Package{"unsafe": types.Unsafe}
	for dec := json.NewDecoder(bytes.NewReader(out)); dec.More(); { // imports come first
		var p listed
		switch err := dec.Decode(&p); {
		case err != nil:
			return append(faults, err.Error())
		case p.Error != nil:
			report(p.ImportPath + ": " + p.Error.Err)
		case checked[p.ImportPath] == nil && !strings.HasSuffix(p.ImportPath, ".test"):
			checked[p.ImportPath] = c.checkPackage(p, goarch, checked, report)
		}
	}
	return faults
}

// checkPackage reads only the declarations of a dependency, and reports none of their errors.
func (c *checker) checkPackage(p listed, goarch string, checked map[string]*types.Package, report func(string)) *types.Package {
	var files []*ast.File
	for _, name := range slices.Concat(p.GoFiles, p.CgoFiles) {
		name = filepath.Join(p.Dir, name)
		if c.parsed[name] == nil {
			file, err := parser.ParseFile(c.set, name, nil, parser.SkipObjectResolution)
			if err != nil {
				report(err.Error())
				continue
			}
			c.parsed[name] = file
		}
		files = append(files, c.parsed[name])
	}
	config := types.Config{
		IgnoreFuncBodies: p.DepOnly,
		FakeImportC:      true,
		Sizes:            types.SizesFor("gc", goarch),
		Importer:         importer{p.ImportMap, checked},
		Error: func(err error) {
			if !p.DepOnly && !strings.Contains(err.Error(), "invalid type") { // the type of a name from C
				report(err.Error())
			}
		},
	}
	path, _, _ := strings.Cut(p.ImportPath, " ") // "path [path.test]"
	pkg, _ := config.Check(path, c.set, files, nil)
	return pkg
}

type importer struct {
	renamed map[string]string
	checked map[string]*types.Package
}

func (i importer) Import(path string) (*types.Package, error) {
	if other, ok := i.renamed[path]; ok {
		path = other
	}
	if pkg := i.checked[path]; pkg != nil {
		return pkg, nil
	}
	return nil, fmt.Errorf("%s does not build for this system", path)
}
