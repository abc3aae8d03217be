#!/usr/bin/env bash
# Prints a pattern for `go test -run` that matches the tests of some packages that run in a household.
#
#   [SHARD=2/4] virtual-tests.sh DIRECTORY...     2/4 is the second of four equal shares
set -euo pipefail
shard=${SHARD:-1/1}
find "$@" -maxdepth 1 -name '*_test.go' -exec awk '
  /^func / { name = $2; sub(/\(.*/, "", name) }
  name ~ /^Test/ && /household\.(Run|House)|h house[,)]/ { print substr(name, 5); name = "" }' {} + |
  sort -u | awk -v share="${shard%/*}" -v shares="${shard#*/}" 'NR % shares == share % shares' | paste -s -d '|' - | sed 's/.*/^Test(&)$/'
