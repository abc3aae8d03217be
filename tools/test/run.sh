#!/usr/bin/env bash
# Runs make targets in order, continuing after a failure, and ends with a summary of their
# results and times and of everything that was skipped. Logs are in build/logs/TIER.
#
#   run.sh TIER 'TARGET [VARIABLE=VALUE] [&]'...
#
# A stage with & runs in the background, in the CPU time that the following ones leave idle.
# It can starve for minutes, so it must have no real-time limits.
set -euo pipefail
cd "$(dirname "$0")/../.."
logs=build/logs/$1
shift
export TEST_LOGS=$logs
rm -rf "$logs"
mkdir -p "$logs"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
results=$work/results

# stage NICENESS STAGE
stage() (
  result=ok began=$SECONDS
  echo "=== make $2"
  read -ra words <<<"$2"
  nice -n "$1" make --keep-going --no-print-directory "${words[@]}" 2>&1 | tee "$logs/$2.log" || result=FAILED
  times >"$work/$2" # its second line has the user and system time of the children, as in 1m2.500s
  cpu=$(awk -F '[ms ]+' 'NR == 2 { print int(60 * ($1 + $3) + $2 + $4) }' "$work/$2")
  printf '%-7s %-24s %5d s %5d s of CPU\n' $result "$2" $((SECONDS - began)) "$cpu" >>"$results"
)

background=()
for target in "$@"; do
  if [[ $target == *' &' ]]; then
    background+=("${target% &}")
    stage 19 "${target% &}" >/dev/null &
  else
    stage 0 "$target"
  fi
done
wait
# In macOS's bash 3.2, an empty array is unset.
for target in ${background[@]+"${background[@]}"}; do
  echo "=== make $target, in the background"
  cat "$logs/$target.log"
done
printf '\n'
python3 tools/test/skips.py "$logs"
printf '\n=== Summary; some stages overlap\n%s\n%-32s %5d s\n' "$(cat "$results")" total "$SECONDS"
! grep -q ^FAILED "$results"
