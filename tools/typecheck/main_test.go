package main

import (
	"os"
	"regexp"
	"slices"
	"testing"
	"testing/fstest"
)

func TestPlantedFaults(t *testing.T) {
	module := fstest.MapFS{}
	for name, text := range map[string]string{
		"go.mod":            "module m\ngo 1.26",
		"cgo/cgo.go":        "package cgo\nimport \"C\"\nimport \"syscall\"\nfunc F(n C.int) { C.f(n, syscall.Mmap) }",
		"one/one.go":        "package one\nfunc F() { f() }",
		"one/one_darwin.go": "package one\nfunc f() {}",
		"one/one_test.go":   "package one\nimport \"syscall\"\nvar Kill = syscall.Kill",
		"one/outer_test.go": "package one_test\nimport (\"m/one\"; \"syscall\")\nvar _, _ = one.Kill, syscall.Fallocate",
		"only/a_linux.go":   "package only",
		"user/user.go":      "package user\nimport _ \"m/only\"",
	} {
		module[name] = &fstest.MapFile{Data: []byte(text)}
	}
	dir := t.TempDir()
	if err := os.CopyFS(dir, module); err != nil {
		t.Fatal(err)
	}
	everywhere := []string{`outer_test.go:3.*syscall.Fallocate`, `m/only: build constraints exclude`, `user.go:2.*m/only`}
	c := newChecker(dir)
	for target, want := range map[string][]string{
		"darwin/arm64":  everywhere,
		"windows/amd64": slices.Concat(everywhere, []string{`cgo.go:4.*syscall.Mmap`, `one.go:2.*undefined: f`, `one_test.go:3.*syscall.Kill`}),
	} {
		got := c.check(target)
		for _, pattern := range want {
			if len(got) != len(want) || !slices.ContainsFunc(got, regexp.MustCompile(pattern).MatchString) {
				t.Errorf("%s: got %q; want %d faults, one of them %s", target, got, len(want), pattern)
			}
		}
	}
}
