#!/usr/bin/env bash
# Prints a pattern for `go test -run` that matches the tests of some packages that run in a household.
#
#   virtual-tests.sh DIRECTORY...
set -euo pipefail
find "$@" -maxdepth 1 -name '*_test.go' -exec awk '
  /^func / { name = $2; sub(/\(.*/, "", name) }
  name ~ /^Test/ && /household\.(Run|House)|h house[,)]/ { print substr(name, 5); name = "" }' {} + |
  sort | paste -s -d '|' - | sed 's/.*/^Test(&)$/'
