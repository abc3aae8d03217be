package webui

import (
	"bytes"
	"net/http"
	"regexp"
	"strings"
)

// prefixHeader names the sub-path that a reverse proxy stripped from the request.
const prefixHeader = "X-Forwarded-Prefix"

// maxPrefix is the longest accepted value of prefixHeader, in bytes.
const maxPrefix = 256

// safePrefix matches paths that stay on this origin and need no HTML escaping.
var safePrefix = regexp.MustCompile(`^(/[\w~%@:+=-][\w.~%@:+=-]*)+$`)

// document returns index.html with asset URLs that resolve from the browser's address.
// Relative URLs work under any sub-path. They fail only if the address lacks its trailing
// slash (/llm), which the node cannot see; prefixHeader covers that case.
func document(index *file, r *http.Request) *file {
	assets := "." + assetPath
	if prefix := strings.TrimSuffix(r.Header.Get(prefixHeader), "/"); len(prefix) <= maxPrefix && safePrefix.MatchString(prefix) {
		assets = prefix + assetPath
	} else if r.URL.Path == "/ui/" {
		return index
	}
	return fileOf(bytes.ReplaceAll(index.body, []byte(`"./assets/`), []byte(`"`+assets)), index.media)
}
