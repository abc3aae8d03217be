package main

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"unicode/utf8"
)

var (
	markdownFence   = regexp.MustCompile("(?ms)^```.*?^```")
	markdownLink    = regexp.MustCompile(`\]\(([^):\s]+)\)`) // without a colon, so not a URL
	markdownHeading = regexp.MustCompile(`(?m)^#+ (.+)$`)
	notInAnchor     = regexp.MustCompile(`[^\pL\pN _-]`)
)

// findInPage returns the first group of each match outside fenced code.
func findInPage(t *testing.T, root fs.FS, page string, pattern *regexp.Regexp) (found []string) {
	t.Helper()
	text, err := fs.ReadFile(root, page)
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range pattern.FindAllSubmatch(markdownFence.ReplaceAll(text, nil), -1) {
		found = append(found, string(m[1]))
	}
	return found
}

// brokenLinks returns the relative links of a page whose file or heading does not exist.
func brokenLinks(t *testing.T, root fs.FS, page string) (broken []string) {
	t.Helper()
	for _, link := range findInPage(t, root, page, markdownLink) {
		file, anchor, _ := strings.Cut(link, "#")
		target := page
		if file != "" {
			target = path.Join(path.Dir(page), file)
		}
		isAnchor := func(heading string) bool {
			return anchor == strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(heading), ""), " ", "-")
		}
		_, err := fs.Stat(root, target)
		if err != nil || anchor != "" && !slices.ContainsFunc(findInPage(t, root, target, markdownHeading), isAnchor) {
			broken = append(broken, link)
		}
	}
	return broken
}

func TestDocsLinks(t *testing.T) {
	root := os.DirFS(".")
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md", "tools/*/*.md"} {
		pages, err := fs.Glob(root, pattern)
		if err != nil || len(pages) == 0 {
			t.Fatalf("no pages match %s: %v", pattern, err)
		}
		for _, page := range pages {
			for _, link := range brokenLinks(t, root, page) {
				t.Errorf("%s: broken link %s", page, link)
			}
		}
	}
}

func TestDocsLinksFindsPlantedFaults(t *testing.T) {
	root := fstest.MapFS{
		"a.md":      {Data: []byte("# The `sim` command\n```sh\n# comment\n```\n")},
		"docs/b.md": {Data: []byte("# B\n[](#b) [](../a.md#the-sim-command) [](https://example.org) [](a.md) [](../a.md#comment)")},
	}
	if got, want := brokenLinks(t, root, "docs/b.md"), []string{"a.md", "../a.md#comment"}; !slices.Equal(got, want) {
		t.Errorf("broken links: %v, want %v", got, want)
	}
}

func TestDocsNameNoTests(t *testing.T) {
	comment := regexp.MustCompile(`<!--.*?-->`)
	testName := regexp.MustCompile(`\b(Test|Benchmark)[A-Z]\w+|\bgo test\b`)
	pages, err := fs.Glob(os.DirFS("."), "docs/*.md")
	if err != nil || len(pages) == 0 {
		t.Fatalf("no pages: %v", err)
	}
	for _, page := range append(pages, "README.md") {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range testName.FindAll(comment.ReplaceAll(text, nil), -1) {
			t.Errorf("%s names %q; move it to HACKING.md", page, name)
		}
	}
}

func TestDocsREADMEIsShort(t *testing.T) {
	const limit = 8000
	text, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}
	if n := utf8.RuneCount(text); n >= limit {
		t.Errorf("README.md has %d characters, want fewer than %d; move details to docs/", n, limit)
	}
}

// readPages returns the text of each page that matches, by path.
func readPages(t *testing.T, root fs.FS, pattern string) map[string]string {
	t.Helper()
	pages, err := fs.Glob(root, pattern)
	if err != nil || len(pages) == 0 {
		t.Fatalf("no pages match %s: %v", pattern, err)
	}
	texts := map[string]string{}
	for _, page := range pages {
		text, err := fs.ReadFile(root, page)
		if err != nil {
			t.Fatal(err)
		}
		texts[page] = string(text)
	}
	return texts
}

// pagesWithoutExample returns the user pages that have no fenced block: the README, and all of
// docs/ except the design records and the two protocol specifications.
func pagesWithoutExample(t *testing.T, root fs.FS) (pages []string) {
	t.Helper()
	for _, pattern := range []string{"README.md", "docs/*.md"} {
		for page, text := range readPages(t, root, pattern) {
			isProtocol := page == "docs/wire.md" || page == "docs/kv-pull.md"
			if !isProtocol && !markdownFence.MatchString(text) {
				pages = append(pages, page)
			}
		}
	}
	slices.Sort(pages)
	return pages
}

func TestDocsHaveExamples(t *testing.T) {
	for _, page := range pagesWithoutExample(t, os.DirFS(".")) {
		t.Errorf("%s has no example in a fenced block", page)
	}
}

func TestDocsHaveExamplesFindsPlantedFaults(t *testing.T) {
	root := fstest.MapFS{
		"README.md":           {Data: []byte("```sh\nmake run\n```\n")},
		"docs/a.md":           {Data: []byte("| `inline` |\n")},
		"docs/decisions/b.md": {Data: []byte("one\ttwo")},
	}
	if got, want := pagesWithoutExample(t, root), []string{"docs/a.md"}; !slices.Equal(got, want) {
		t.Errorf("pages without an example: %v, want %v", got, want)
	}
}
