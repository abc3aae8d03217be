#!/usr/bin/env bash
# Runs `go vet` on all packages.
#
#   vet.sh [BUILD_TAGS]
#
# With -trimpath, all checkouts share cgo's cached output. Its line directives name the checkout
# that compiled first, and vet opens those files, which may have been changed or deleted since.
# A package that was cached by another checkout therefore gets a flag that makes its cache key unique.
set -euo pipefail
cd "$(dirname "$0")/../.."
tags=${1:-}
packages=$(go list -tags "$tags" -f '{{if .CgoFiles}}{{.ImportPath}}{{end}}' ./...)
# shellcheck disable=SC2086 # one argument for each package
compiled=$(go list -tags "$tags" -test -compiled -f '{{$p := .}}{{range .CompiledGoFiles}}{{printf "%s\t%s\t%s\n" $p.ImportPath $p.Dir .}}{{end}}' $packages)

flags=()
while IFS=$'\t' read -r package directory file; do
  [[ $file == /* ]] || continue # not generated
  package=${package%% *}       # with its tests it is "PACKAGE [PACKAGE.test]", which is cached separately
  source=$(sed -n 's|^//line \(/.*\)/[^/]*\.go:1:1$|\1|p' "$file")
  if [ -n "$source" ] && [ "$source" != "$directory" ]; then
    flags+=("-gcflags=$package=-D=$(pwd | cksum | cut -d ' ' -f 1)")
  fi
done <<<"$compiled"
go vet -tags "$tags" ${flags[@]+"${flags[@]}"} ./...
