#!/usr/bin/env bash
# Runs `go build` on the program, after a check of the compilers, and reports its progress.
#
#   build.sh OUTPUT [BUILD_FLAG...]
set -euo pipefail
cd "$(dirname "$0")/../.."
output=$1
shift

fail() {
  echo "$1" >&2
  exit 1
}

wanted=$(sed -n 's/^go 1\.\([0-9]*\).*/\1/p' go.mod)
remedy="install Go 1.$wanted or newer from https://go.dev/dl"
command -v go >/dev/null || fail "go is not on the PATH; $remedy"
# In the module, an older Go switches to a newer one if it can.
version=$(go version 2>/dev/null || GOTOOLCHAIN=local go version)
if [[ $version =~ go1\.([0-9]+) ]] && [ "${BASH_REMATCH[1]}" -lt "$wanted" ]; then
  fail "Go 1.${BASH_REMATCH[1]} is too old; $remedy"
fi
for compiler in "${TANDEM_CXX:-c++}" "$(go env CC)"; do
  command -v "${compiler%% *}" >/dev/null ||
    fail "the compiler ${compiler%% *} is not on the PATH; run \`sudo apt install g++\`, \`sudo dnf install gcc-c++\` or, on macOS, \`xcode-select --install\`"
done

# A step is a Go package or a C++ file. This also downloads the modules, GOMAXPROCS at a time.
steps=$(GOMAXPROCS=16 go list "$@" -deps -f '{{if .Stale}}{{.ImportPath}} {{join .CXXFiles " "}}{{end}}' . | wc -w)

# report reads the steps that `go build -v` and tandem-c++ begin, and passes all other lines on.
report() {
  local line begun=0 reported=$SECONDS step='^(compiling )?([[:alnum:]][[:alnum:]./_-]*)$'
  while IFS= read -r line; do
    if ! [[ $line =~ $step ]]; then
      printf '%s\n' "$line" >&2
      continue
    fi
    begun=$((begun + 1))
    if [ $((SECONDS - reported)) -ge 5 ]; then
      printf '%4d s  step %d of %d: %s\n' $SECONDS $begun $((steps)) "${BASH_REMATCH[2]}"
      reported=$SECONDS
    fi
  done
}

[ $((steps)) -lt 200 ] || echo "Compiling tandem and llama.cpp. The first build takes about six minutes on two cores."
TANDEM_BUILD_PROGRESS=1 go build -v -o "$output" "$@" . 2>&1 9>&1 | report
