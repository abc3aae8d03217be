#!/usr/bin/env bash
# Fails if the exported Go API is incompatible with that of a recorded release. The lines of a
# release's allowed.txt are reported changes that break no caller.
#
#   apidiff.sh [BUILD_TAGS]
set -euo pipefail
cd "$(dirname "$0")/../.."
GOBIN=$PWD/build/go go -C tools/compat/apicheck install . golang.org/x/exp/cmd/apidiff
export GOFLAGS="${GOFLAGS:-} -tags=${1:-}"
build/go/apicheck tools/compat/*/api.zip
