#!/usr/bin/env bash
# Fails if the exported Go API is incompatible with that of a recorded release. The lines of a
# release's allowed.txt are reported changes that break no caller.
#
#   apidiff.sh [BUILD_TAGS]
set -euo pipefail
cd "$(dirname "$0")/../.."
GOBIN=$PWD/build/go go -C tools/compat/apicheck install . golang.org/x/exp/cmd/apidiff
export GOFLAGS="${GOFLAGS:-} -tags=${1:-}"
for baseline in tools/compat/*/api.zip; do
  release=$(dirname "$baseline")
  report=$(build/go/apicheck "$baseline")
  if [ -f "$release/allowed.txt" ]; then
    report=$(grep -vxFf "$release/allowed.txt" <<<"$report") || [ $? = 1 ]
  fi
  if [ -n "$report" ]; then
    printf 'apidiff: incompatible with %s:\n%s\n' "${release##*/}" "$report" >&2
    exit 1
  fi
  echo "apidiff: compatible with ${release##*/}"
done
