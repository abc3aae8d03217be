package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	deletingCall = regexp.MustCompile(`^(Remove|RemoveAll|RemoveTemps|Discard|Unlink|Unlinkat|Rmdir|DeleteFile|Truncate)$`)
	movingCall   = regexp.MustCompile(`^(Rename|Renameat|MoveFileEx)$`)
	filePackage  = regexp.MustCompile(`^(os|syscall|unix|windows|platform|atomicfile|ownfiles\.\w+|\w+Layout)$`)
	// storeCode are the packages that manage models. storePath is how other code would find their files.
	storeCode = regexp.MustCompile(`^node/(models|internal/(library|catalog|planner))/`)
	storePath = regexp.MustCompile(`"(models|blobs|manifests)"|\bmodels\.Model\b|\.FirstFile\(|\bModelPath\(|Models?Dir\b`)
)

// storeDoors are the functions that may delete, or only move, a file of the model store.
var storeDoors = map[string]*regexp.Regexp{
	"node/models/remove.go erase":       regexp.MustCompile(`^(Remove|Rename)$`),
	"node/models/remove.go replaceBlob": movingCall,
	"node/models/dir.go probeBlobs":     movingCall, // an empty file of its own
	"node/models/trash.go moveToTrash":  movingCall,
}

// storeDeletions lists the calls in a Go file that could take a file out of the model store.
func storeDeletions(t *testing.T, name, text string) (found []string) {
	t.Helper()
	set := token.NewFileSet()
	file, err := parser.ParseFile(set, name, text, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	for _, decl := range file.Decls {
		source := text[set.Position(decl.Pos()).Offset:set.Position(decl.End()).Offset]
		findsStore := storePath.MatchString(source) && !strings.Contains(source, "os.MkdirTemp(") // a scratch store is not the owner's
		if !storeCode.MatchString(name) && !findsStore {
			continue
		}
		var door *regexp.Regexp
		if fn, ok := decl.(*ast.FuncDecl); ok {
			door = storeDoors[name+" "+fn.Name.Name]
		}
		for node := range ast.Preorder(decl) {
			selector, ok := node.(*ast.SelectorExpr)
			if !ok || !filePackage.MatchString(types.ExprString(selector.X)) {
				continue
			}
			call := selector.Sel.Name
			if (deletingCall.MatchString(call) || movingCall.MatchString(call)) && (door == nil || !door.MatchString(call)) {
				found = append(found, fmt.Sprintf("%s: %s.%s", set.Position(node.Pos()), types.ExprString(selector.X), call))
			}
		}
	}
	return found
}

func TestOneFunctionDeletes(t *testing.T) {
	for _, name := range slices.DeleteFunc(goFiles(t), isTest) {
		text, err := os.ReadFile(name)
		if os.IsNotExist(err) || strings.HasPrefix(name, "internal/household/") || strings.HasPrefix(name, "internal/simulation/") {
			continue // deleted but not yet committed, or it plays the owner in tests
		}
		if err != nil {
			t.Fatal(err)
		}
		for _, call := range storeDeletions(t, name, string(text)) {
			t.Errorf("%s: only Store.erase, which needs a reason, may delete from the model store", call)
		}
	}
}

func TestPlantedDeletionsAreFound(t *testing.T) {
	for name, code := range map[string]string{
		"node/models/clean.go":          "func f() { os.Remove(path) }",
		"node/models/remove.go":         "func erase() { os.RemoveAll(path) }",
		"node/internal/library/pull.go": "var f = atomicfile.Rename",
		"node/models/purge.go":          "func f() { storeLayout.Remove(dir) }",
		"cli/doctor.go":                 `func f() { os.RemoveAll(filepath.Join(dir, "models")) }`,
		"node/internal/runner/load.go":  "func f(m models.Model) { os.Remove(m.Path) }",
	} {
		if len(storeDeletions(t, name, "package p\n"+code)) != 1 {
			t.Errorf("%s passes with %s", name, code)
		}
	}
}
