#!/usr/bin/env bash
# Runs one pass of the Go tests. HACKING.md says what a test can declare, and so which pass runs it.
#
#   go.sh short | race | plain | slow | long [GO_TEST_FLAG...]
#   go.sh NAME [GO_TEST_FLAG...] PACKAGE...
set -euo pipefail
cd "$(dirname "$0")/../.."
pass=$1
shift
logs=${TEST_LOGS:-build/logs}
deferred=build/slow-tests # a file for each of the passes race and plain, with lines "PACKAGE TEST"
mkdir -p "$logs" $deferred
status=0

# These packages only compute, on memory of their own, and take much of the time when instrumented.
race=(-race)
for packages in regexp/... crypto/internal/fips140/{edwards25519/...,mlkem,sha3} tandem/node/models/gguf/gguftest; do
  race+=("-gcflags=$packages=-race=false -dwarf=false")
done

# To cache a result, Go examines every file that the tests opened, which takes minutes for households.
[ "$pass" = short ] || set -- -count=1 "$@"

# run NAME ARGUMENT... Many tests mostly wait, so more of them run at once than there are cores.
run() {
  local jobs=$(($(getconf _NPROCESSORS_ONLN) + 2))
  go tool -modfile=tools/test/go.mod gotestsum --format pkgname --format-hide-empty-pkg --hide-summary skipped --jsonfile "$logs/$1.json" \
    -- -vet=off -p $jobs -parallel 4 -timeout 60m "${@:2}" || status=1
}

# packages_with PATTERN prints the packages of the files on standard input that have such a line.
packages_with() {
  xargs grep -l "$1" | sed 's|^|tandem/|; s|/[^/]*$||' | sort -u
}

without_race() { tools/test/files.sh | grep '_test\.go$' | packages_with '^//need:norace'; }
with_race() { go list ./... | grep -vxF "$(without_race)"; }
differing_without_race() { tools/test/files.sh | grep '\.go$' | grep -v '_test\.go$' | packages_with '^//go:build !race'; }

# defer_slow_tests notes the tests that need.Slow has skipped in this pass, wholly or in part.
defer_slow_tests() {
  sed -n 's/.*"Package":"\([^"]*\)","Test":"\([^"/]*\).*: slow test: .*/\1 \2/p' "$logs/$pass.json" | sort -u >"$deferred/$pass"
}

# shellcheck disable=SC2046 # one argument for each package
case $pass in
  short)
    run short -short "$@" ./...
    ;;
  race)
    rm -f $deferred/race
    run race "${race[@]}" "$@" $(with_race)
    defer_slow_tests
    ;;
  plain)
    rm -f $deferred/plain
    run plain "$@" $(without_race) $(differing_without_race)
    defer_slow_tests
    ;;
  slow)
    lists=()
    for earlier in ${SKIPPED_BY:-race plain}; do
      if [ ! -s "$deferred/$earlier" ]; then
        echo "no slow tests of the pass $earlier are known; run \`make test-go test-race\` first, which find them" >&2
        exit 1
      fi
      lists+=("$deferred/$earlier")
    done
    names=$(cut -d ' ' -f 2 "${lists[@]}" | paste -s -d '|' -)
    run slow -run "^($names)\$" "$@" $(cut -d ' ' -f 1 "${lists[@]}" | sort -u)
    ;;
  long)
    run long "${race[@]}" "$@" $(with_race)
    ;;
  *)
    run "$pass" "$@"
    ;;
esac
exit $status
