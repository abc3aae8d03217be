#!/usr/bin/env bash
# Runs make targets in order, continuing after a failure, and ends with a summary of their
# results and times and of everything that was skipped. Logs are in build/logs/TIER/STAGE.
#
#   run.sh [--resume] TIER 'TARGET [VARIABLE=VALUE] [& | +]'...
#
# A stage with & runs in the background, in the CPU time that the following ones leave idle.
# It can starve for minutes, so it must have no real-time limits. Downloads have such limits, so
# Go's are turned off: an earlier stage must get the modules. A stage with + runs in the
# background at normal priority.
#
# With --resume, each result is recorded for the commit, and a stage that has passed does not run
# again. Stages that have failed run last, so that they cannot use up the time of every run. A tree
# with uncommitted changes neither reads nor writes records. They are in $TEST_RECORDS/TIER/COMMIT,
# by default in the user's cache, so that they outlast the checkout.
set -euo pipefail
cd "$(dirname "$0")/../.."

# clean_commit prints the commit if the tree has no changes, and else nothing.
clean_commit() {
  local changes
  changes=$(git status --porcelain --untracked-files=normal) || return 0
  [ -n "$changes" ] || git rev-parse HEAD
}

resume= commit= records=
if [ "$1" = --resume ]; then
  resume=yes
  shift
fi
tier=$1
shift
if [ -n "$resume" ]; then
  unset MAKEFLAGS E2E_STEPS # they could narrow a stage, or hide its failure
  commit=$(clean_commit)
  if [ -n "$commit" ]; then
    records=${TEST_RECORDS:-${XDG_CACHE_HOME:-$HOME/.cache}/tandem-tests}/$tier/$commit
    mkdir -p "$records"
    echo "Results of this commit are recorded in $records"
  else
    echo "The tree has uncommitted changes: every stage runs, and none is recorded."
  fi
fi
logs=build/logs/$tier
rm -rf "$logs"
mkdir -p "$logs"

# name_of STAGE prints the name of its directories.
name_of() { printf %s "${1% [&+]}" | tr ' /' '_-'; }
has_passed() { [ -n "$records" ] && [ -d "$records/$(name_of "$1")" ]; }
has_failed() { [ -n "$records" ] && [ -f "$records/$(name_of "$1").failures" ]; }

# record NAME RESULT. A rename makes the record of a pass, so a kill leaves all of it or nothing.
record() {
  [ -n "$records" ] || return 0
  if [ "$(clean_commit)" != "$commit" ]; then
    touch "$logs/tree-changed"
  elif [ "$2" = ok ]; then
    rm -rf "$records/$1.partial"
    cp -R "$logs/$1" "$records/$1.partial"
    mv "$records/$1.partial" "$records/$1"
  else
    cat "$logs/$1/output.log" >>"$records/$1.failures"
  fi
}

# stage NICENESS STAGE
stage() (
  result=ok note= began=$SECONDS name=$(name_of "$2")
  export TEST_LOGS=$logs/$name
  mkdir "$TEST_LOGS"
  echo "=== make $2"
  read -ra words <<<"$2"
  nice -n "$1" make --keep-going --no-print-directory "${words[@]}" 2>&1 | tee "$TEST_LOGS/output.log" || result=FAILED
  times >"$TEST_LOGS/result" # its second line has the user and system time of the children, as in 1m2.500s
  cpu=$(awk -F '[ms ]+' 'NR == 2 { print int(60 * ($1 + $3) + $2 + $4) }' "$TEST_LOGS/result")
  ! has_failed "$2" || note=', failed in an earlier run'
  printf '%-7s %-36s %5d s %5d s of CPU%s\n' $result "$2" $((SECONDS - began)) "$cpu" "$note" >"$TEST_LOGS/result"
  record "$name" $result
)

fresh=() retries=() background=()
for target in "$@"; do
  if has_passed "$target"; then
    echo "=== make ${target% [&+]}: passed in an earlier run"
    cp -R "$records/$(name_of "$target")" "$logs"
  elif has_failed "$target"; then
    retries+=("$target")
  else
    fresh+=("$target")
  fi
done

# In macOS's bash 3.2, an empty array is unset.
for target in ${fresh[@]+"${fresh[@]}"} ${retries[@]+"${retries[@]}"}; do
  if [[ $target == *' &' ]]; then
    background+=("${target% [&+]}")
    GOPROXY=off stage 19 "${target% [&+]}" >/dev/null &
  elif [[ $target == *' +' ]]; then
    background+=("${target% +}")
    stage 0 "${target% +}" >/dev/null &
  else
    stage 0 "$target"
  fi
done
wait
for target in ${background[@]+"${background[@]}"}; do
  echo "=== make $target, in the background"
  cat "$logs/$(name_of "$target")/output.log"
done

printf '\n'
python3 tools/test/skips.py "$logs"/*/
printf '\n=== Summary; some stages overlap\n'
failures=0
for target in "$@"; do
  line=$(cat "$logs/$(name_of "$target")/result") || line="FAILED  $target, without a result"
  echo "$line"
  [[ $line == ok* ]] || failures=$((failures + 1))
done
printf '%-44s %5d s\n' "this run" "$SECONDS"
if [ $failures != 0 ]; then
  echo "$tier FAILED${commit:+ for commit $commit}: $failures of $# stages"
  exit 1
elif [ -e "$logs/tree-changed" ]; then
  echo "$tier has no verdict: the tree changed during the run. Restore commit $commit or commit the changes, and run it again."
  exit 1
fi
echo "$tier passed${commit:+ for commit $commit}"
