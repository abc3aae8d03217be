#!/usr/bin/env bash
# Runs `go build`, `go test` or `go vet` for Wine: go.sh test ./kvstore, inside with-wine.sh.
#
# Go's UDP sockets set SIO_UDP_NETRESET, which Wine lacks, so these builds ignore that failure.
# They differ from a release in nothing else.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
. "$root/tools/release/target.sh"
use_target windows
original=$(go env GOROOT)/src/net/fd_windows.go
overlay=$(mktemp -d)
trap 'rm -rf "$overlay"' EXIT
sed '/SIO_UDP_NETRESET/s/err = /_ = /' "$original" >"$overlay/fd_windows.go"
printf '{"Replace": {"%s": "%s"}}' "$original" "$overlay/fd_windows.go" >"$overlay/overlay.json"
flags=(-overlay "$overlay/overlay.json")
[ "$1" != test ] || flags+=(-exec "$root/tools/windows/wine.sh" -vet=off)
go "$1" "${flags[@]}" "${@:2}"
