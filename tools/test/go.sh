#!/usr/bin/env bash
# Runs one pass of the Go tests. HACKING.md says what a test can declare, and so which pass runs it.
#
#   go.sh short | race | rest | slow | long [GO_TEST_FLAG...]
#   go.sh NAME [GO_TEST_FLAG...] PACKAGE...
set -euo pipefail
cd "$(dirname "$0")/../.."
pass=$1
shift
logs=${TEST_LOGS:-build/logs}
status=0 extra=()

# The pass short lists what it skips for the passes rest and slow, as lines "PACKAGE TEST".
# Flags can change that, so each set of them has its own lists.
skipped=build/skipped-tests/$(echo "$*" | cksum | cut -d ' ' -f 1)
mkdir -p "$logs" "$skipped"

# These packages only compute, on memory of their own, and take much of the time when instrumented.
race=(-race)
for packages in regexp/... crypto/internal/fips140/{edwards25519/...,mlkem,sha3} tandem/node/models/gguf/gguftest; do
  race+=("-gcflags=$packages=-race=false -dwarf=false")
done

gotestsum=$(go tool -modfile=tools/test/go.mod -n gotestsum)

# run NAME ARGUMENT... Many tests mostly wait, so more of them run at once than there are cores.
run() {
  local jobs=$(($(getconf _NPROCESSORS_ONLN) + 2)) uncached=-count=1
  # To cache a result, Go examines every file that the tests opened, which takes minutes for households.
  [ "$1" != short ] || uncached=
  "$gotestsum" --format pkgname --format-hide-empty-pkg --hide-summary skipped --jsonfile "$logs/$1.json" \
    -- -vet=off -p $jobs -parallel 4 -timeout 60m $uncached "${@:2}" || status=1
}

# run_raced NAME ARGUMENT... Uninstrumented packages would call Go's specialized allocators, which do not
# tell the detector that memory is new, so it would report false races. What tests build is unaffected.
run_raced() {
  GOEXPERIMENT=nosizespecializedmalloc run "$1" -exec 'env -u GOEXPERIMENT' "${race[@]}" "${@:2}"
}

go_files() { tools/test/files.sh | grep '\.go$'; }

# packages_with PATTERN prints the packages of the files on standard input that have such a line.
packages_with() {
  xargs grep -lE "$1" | sed 's|^|tandem/|; s|/[^/]*$||' | sort -u
}

without_race() { go_files | packages_with '^//need:norace'; }
with_race() { go list ./... | grep -vxF "$(without_race)"; }

# A package is concurrent if its code, apart from the tests, starts goroutines or guards against them.
raced_in_ci() {
  go_files | grep -v '_test\.go$' | packages_with '^[[:space:]]*go |\.Go\(|sync\.(RW)?Mutex|atomic\.[A-Z]|chanlock\.' |
    grep -xF "$(with_race)" | grep -vxF "$(go_files | packages_with '^//need:longrace')"
}

# tests_with PATTERN prints the tests of the pass short that have such an event, themselves or in a subtest.
tests_with() {
  sed -nE "/$1/"'s/.*"Package":"([^"]*)","Test":"([^"/]*).*/\1 \2/p' "$logs/short.json" | sort -u
}

run_short() {
  rm -f "$skipped"/*
  touch "$skipped/began"
  run short -short "$@" ./...
  cp "$logs/short.json" "$skipped"
  tests_with ': slow test: ' >"$skipped/slow"
  comm -23 <(tests_with '"Action":"skip"') <(tests_with ': (slow|long) test: ') >"$skipped/rest"
  # With an engine, or after a failure, the lists could lack tests, so they are not used again.
  [ -n "${TANDEM_TEST_ENGINE:-}" ] || [ $status != 0 ] || mv "$skipped/began" "$skipped/valid-since"
}

# run_skipped FLAG... runs the tests on this pass's list. It first repeats the pass short if the source has changed.
run_skipped() {
  local tests
  exec 9<"$0"
  flock 9 # the passes rest and slow may start together
  if [ ! -f "$skipped/valid-since" ] || [ -n "$(find $(go_files) -newer "$skipped/valid-since")" ]; then
    TANDEM_TEST_ENGINE= TANDEM_TEST_STRICT= run_short "$@"
  fi
  cp "$skipped/short.json" "$logs" # so that the summary lists a skipped test that no pass has run
  tests=$(cat "$skipped/$pass")
  exec 9<&-
  if [ -z "$tests" ]; then
    echo "the pass short found no tests for the pass $pass; see $logs/short.json" >&2
    exit 1
  fi
  run "$pass" -run "^($(cut -d ' ' -f 2 <<<"$tests" | paste -s -d '|' -))\$" "${extra[@]}" "$@" $(cut -d ' ' -f 1 <<<"$tests" | sort -u)
}

# shellcheck disable=SC2046 # one argument for each package
case $pass in
  short)
    run_short "$@"
    ;;
  race)
    # The pass rest has the tests that need the engine or a program.
    TANDEM_TEST_ENGINE= TANDEM_TEST_STRICT= run_raced race -short "$@" $(raced_in_ci)
    ;;
  rest)
    run_skipped "$@"
    ;;
  slow)
    # Nodes in virtual time mostly hand work to each other, which a second processor only makes dearer.
    # With two packages at once, the pass leaves CPU time to the stages beside it.
    extra=(-cpu 1 -p 2)
    GOGC=400 run_skipped "$@"
    ;;
  long)
    run_raced long "$@" $(with_race)
    run long-plain "$@" $(without_race | grep -vx tandem/internal/simulation) # that has stages of its own
    ;;
  *)
    run "$pass" "$@"
    ;;
esac
exit $status
