package webui

import (
	"net/url"
	"regexp"
	"strings"
	"testing"
)

func TestAssetsResolveUnderSubPath(t *testing.T) {
	for _, c := range []struct{ address, mount, header string }{
		{"/", "", ""},
		{"/ui", "", ""},
		{"/ui/", "", ""},
		{"/llm/", "/llm", ""},
		{"/llm/ui/", "/llm", ""},
		{"/a/ui/", "/a/ui", ""},
		{"/llm", "/llm", "/llm"},
		{"/a/v1.2/ui/", "/a/v1.2", "/a/v1.2/"},
		{"/", "", "/"},
		{"/llm/", "/llm", "//other.example"},
		{"/llm/", "/llm", `/\other.example`},
		{"/llm/", "/llm", `/"><p>`},
		{"/llm/", "/llm", "/.."},
		{"/llm/", "/llm", "/" + strings.Repeat("x", maxPrefix)},
	} {
		page := &url.URL{Path: c.address}
		stripped := "/" + strings.TrimPrefix(strings.TrimPrefix(c.address, c.mount), "/")
		links := regexp.MustCompile(`(?:src|href)="([^"]+)"`).FindAllStringSubmatch(read(t, get(t, "GET", stripped, prefixHeader, c.header).Body), -1)
		if len(links) < 3 {
			t.Errorf("%+v: the document links to %q", c, links)
		}
		for _, link := range links {
			target, err := page.Parse(link[1])
			if err != nil {
				t.Fatal(err)
			}
			path, inside := strings.CutPrefix(target.String(), c.mount+assetPath)
			if !inside || get(t, "GET", assetPath+path).StatusCode != 200 {
				t.Errorf("%+v: %s does not load", c, target)
			}
		}
	}
}
