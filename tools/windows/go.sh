#!/usr/bin/env bash
# Runs `go build`, `go test` or `go vet` for Wine: go.sh test ./kvstore, inside with-wine.sh.
#
# These builds differ from a release in two lines of Go's package net, which ask for what Wine 10
# refuses: the socket option SIO_UDP_NETRESET, and the routes of network adapters.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
. "$root/tools/release/target.sh"
use_target windows
net=$(go env GOROOT)/src/net
overlay=$(mktemp -d)
trap 'rm -rf "$overlay"' EXIT
sed '/SIO_UDP_NETRESET/s/err = /_ = /' "$net/fd_windows.go" >"$overlay/fd"
sed 's/const flags = windows.GAA_FLAG_.*/const flags = 0/' "$net/interface_windows.go" >"$overlay/interface"
printf '{"Replace": {"%s": "%s", "%s": "%s"}}' "$net/fd_windows.go" "$overlay/fd" "$net/interface_windows.go" "$overlay/interface" >"$overlay/overlay.json"
flags=(-overlay "$overlay/overlay.json")
[ "$1" != test ] || flags+=(-exec "$root/tools/windows/wine.sh" -vet=off)
go "$1" "${flags[@]}" "${@:2}"
