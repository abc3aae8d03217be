#!/usr/bin/env bash
# Runs make targets in order, continuing after a failure, and ends with a summary of their
# results and of everything that was skipped. Logs are in build/test.
#
#   run.sh TARGET...
set -euo pipefail
cd "$(dirname "$0")/../.."
logs=build/test
rm -rf "$logs"
mkdir -p "$logs"

# Go compiles llama.cpp again for -race, with the same C flags except for the random seed.
if [ -d /usr/lib/ccache ]; then
  export PATH=/usr/lib/ccache:$PATH CCACHE_DIR=${CCACHE_DIR:-$PWD/build/ccache}
  export CCACHE_NOHASHDIR=1 CCACHE_NODIRECT=1 CCACHE_IGNOREOPTIONS='-frandom-seed=*'
fi

status=0 results=
for target in "$@"; do
  echo "=== make $target"
  result=ok SECONDS=0
  make --no-print-directory "$target" 2>&1 | tee "$logs/$target.log" || result=FAILED status=1
  printf -v results '%s%-7s %-12s %5d s\n' "$results" "$result" "$target" "$SECONDS"
done
printf '\n=== Summary\n%s\n' "$results"
python3 tools/test/skips.py "$logs"
exit $status
