#!/usr/bin/env bash
# Runs make targets in order, continuing after a failure, and ends with a summary of their
# results and times and of everything that was skipped. Logs are in build/logs/TIER.
#
#   run.sh TIER 'TARGET [VARIABLE=VALUE] [&]'...
#
# Targets with & run one after the other beside the next target without it, in the CPU time that
# this one leaves idle.
set -euo pipefail
cd "$(dirname "$0")/../.."
logs=build/logs/$1
shift
export TEST_LOGS=$logs
rm -rf "$logs"
mkdir -p "$logs"

# Go compiles llama.cpp again for -race, with the same C flags except for the random seed.
# test-deps installs ccache.
export PATH=/usr/lib/ccache:$PATH CCACHE_DIR=${CCACHE_DIR:-$PWD/build/ccache}
export CCACHE_NOHASHDIR=1 CCACHE_NODIRECT=1 CCACHE_IGNOREOPTIONS='-frandom-seed=*'

results=$(mktemp)
trap 'rm -f "$results"' EXIT

# stage NICENESS TARGET
stage() {
  local result=ok began=$SECONDS words
  echo "=== make $2"
  read -ra words <<<"$2"
  nice -n "$1" make --keep-going --no-print-directory "${words[@]}" 2>&1 | tee "$logs/$2.log" || result=FAILED
  printf '%-7s %-24s %5d s\n' $result "$2" $((SECONDS - began)) >>"$results"
}

beside=()
for target in "$@"; do
  if [[ $target == *' &' ]]; then
    beside+=("${target% &}")
    continue
  fi
  # In macOS's bash 3.2, an empty array is unset.
  for other in ${beside[@]+"${beside[@]}"}; do stage 19 "$other" >/dev/null; done &
  stage 0 "$target"
  wait $!
  for other in ${beside[@]+"${beside[@]}"}; do
    echo "=== make $other, beside $target"
    cat "$logs/$other.log"
  done
  beside=()
done
printf '\n'
python3 tools/test/skips.py "$logs"
printf '\n=== Summary; some stages overlap\n%s\n%-32s %5d s\n' "$(cat "$results")" total "$SECONDS"
! grep -q ^FAILED "$results"
