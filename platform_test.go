package main

import (
	"fmt"
	"go/ast"
	"go/build/constraint"
	"go/parser"
	"go/token"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The directories whose Go, and whose C and C++, may depend on the operating system.
var (
	platformGo = []string{"internal/platform", "xfer/shm", "xfer/fabric"}
	platformC  = slices.Concat(platformGo, []string{"node/engine/internal/compute", "cpucheck"})
)

const systemNames = `aix|android|darwin|dragonfly|freebsd|illumos|ios|js|linux|netbsd|openbsd|plan9|solaris|unix|wasip1|windows|zos`

var (
	systemName   = regexp.MustCompile(`\b(` + systemNames + `)\b`)
	systemSuffix = regexp.MustCompile(`_(` + systemNames + `)(_\w+)?\.\w+$`)
	systemImport = regexp.MustCompile(`^"golang.org/x/sys/(unix|windows)`)
	cgoCondition = regexp.MustCompile(`^(//)?\s*#cgo [^:]*\b(` + systemNames + `)\b[^:]*:`)
	cCondition   = regexp.MustCompile(`^(//)?\s*#\s*(el)?if.*\b(_WIN(32|64)|__(linux|unix|APPLE|MACH|MINGW\d*|\w+BSD)(__)?|TARGET_OS_\w+)\b`)
)

// systemConditions finds where a product file outside the platform layer tests for an operating system.
func systemConditions(name, text string) (found []string) {
	within := func(dirs []string) bool {
		return slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(name, dir+"/") })
	}
	isGo := path.Ext(name) == ".go"
	if isTest(name) || strings.Contains(name, "/testdata/") || within(platformGo) || !isGo && within(platformC) {
		return nil
	}
	report := func(line int, what string) { found = append(found, fmt.Sprintf("%s:%d: %s", name, line, what)) }
	if systemSuffix.MatchString(name) {
		report(1, "the file's name")
	}
	for i, line := range strings.Split(text, "\n") {
		if constraint.IsGoBuild(line) && systemName.MatchString(line) || !within(platformC) && (cCondition.MatchString(line) || cgoCondition.MatchString(line)) {
			report(i+1, line)
		}
	}
	if !isGo {
		return found
	}
	set := token.NewFileSet()
	file, err := parser.ParseFile(set, name, text, parser.SkipObjectResolution)
	if err != nil {
		return append(found, err.Error())
	}
	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.ImportSpec:
			if systemImport.MatchString(n.Path.Value) {
				report(set.Position(n.Pos()).Line, "import "+n.Path.Value)
			}
		case *ast.BinaryExpr:
			if (n.Op == token.EQL || n.Op == token.NEQ) && (isGOOS(n.X) || isGOOS(n.Y)) {
				report(set.Position(n.Pos()).Line, "a comparison of runtime.GOOS")
			}
		case *ast.SwitchStmt:
			if isGOOS(n.Tag) {
				report(set.Position(n.Pos()).Line, "a switch on runtime.GOOS")
			}
		}
		return true
	})
	return found
}

// isGOOS reports whether e is runtime.GOOS, or a string that is concatenated from it.
func isGOOS(e ast.Expr) bool {
	switch e := ast.Unparen(e).(type) {
	case *ast.SelectorExpr:
		pkg, ok := e.X.(*ast.Ident)
		return ok && pkg.Name == "runtime" && e.Sel.Name == "GOOS"
	case *ast.BinaryExpr:
		return isGOOS(e.X) || isGOOS(e.Y)
	}
	return false
}

func TestOnlyThePlatformLayerKnowsTheSystem(t *testing.T) {
	for _, name := range sourceFiles(t, "*.go", "*.c", "*.cpp", "*.h", "*.s", "*.m") {
		text, err := os.ReadFile(name)
		if os.IsNotExist(err) {
			continue // deleted, not yet committed
		}
		if err != nil {
			t.Fatal(err)
		}
		for _, condition := range systemConditions(name, string(text)) {
			t.Errorf("%s: move what depends on the operating system to internal/platform, or in C to node/engine/internal/compute", condition)
		}
	}
}

func TestPlantedSystemConditions(t *testing.T) {
	const p, ifdef = "package p\n", "#ifdef _WIN32\n#endif\n"
	for _, c := range []struct {
		name, text string
		want       int
	}{
		{"node/a_windows.go", p, 1},
		{"node/a_linux_arm64.go", p, 1},
		{"node/a.go", "//go:build cgo && !unix\n\n" + p, 1},
		{"node/a.go", p + `import w "golang.org/x/sys/windows/registry"`, 1},
		{"node/a.go", p + `var _ = "linux" != runtime.GOOS`, 1},
		{"node/a.go", p + `var _ = runtime.GOOS+"/"+runtime.GOARCH == "darwin/arm64"`, 1},
		{"node/a.go", p + `func f() { switch runtime.GOOS {} }`, 1},
		{"node/a.go", p + "// #cgo !windows LDFLAGS: -ldl\n// #if __APPLE__\nimport \"C\"", 2},
		{"node/engine/llama/a.cpp", ifdef, 1},
		{"node/engine/stock/a.h", "#if A\n#  elif B && defined(__linux__)\n#endif\n", 1},
		{"node/engine/internal/compute/a_linux.go", p, 1},
		{"internal/platformer/a_linux.go", p, 1},

		{"node/a_amd64.go", "//go:build !race\n\n" + p + `var _ = archives[runtime.GOOS]`, 0},
		{"node/a_linux_test.go", p, 0},
		{"internal/platform/service/a_darwin.go", p, 0},
		{"node/engine/internal/compute/a.cpp", ifdef, 0},
	} {
		if got := systemConditions(c.name, c.text); len(got) != c.want {
			t.Errorf("%s with %q: found %q, want %d", c.name, c.text, got, c.want)
		}
	}
}
