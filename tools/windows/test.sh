#!/usr/bin/env bash
# The stages of `make test-windows`. It continues after a failure, and ends with a list of the
# tests that skipped themselves.
set -euo pipefail
cd "$(dirname "$0")/../.."
logs=${TEST_LOGS:?} out=$PWD/build/_windows/out
rm -rf "$logs" "$out"
mkdir -p "$logs" "$out"

# Wine's namespace has no network, so everything is downloaded and built first.
model=$(tools/smollm2.sh build)
tools/test/go-modules.sh
if [ -z "${TANDEM_TEST_HEADERS:-}" ] && [ ! -e build/engine/usr/include/llama.h ]; then # upstream's archives have no headers
  export TANDEM_TEST_HEADERS=$PWD/build/_windows/headers/usr/include
  [ -e "$TANDEM_TEST_HEADERS/llama.h" ] || tools/test/sysroot.sh sid build/_windows/headers libllama-dev
fi
GOBIN=$out go -C tools/test install gotest.tools/gotestsum
tools/release/release.sh --out "$out" windows
tools/windows/go.sh build -ldflags=-s -o "$out/tandem.exe" .

not_portable=$(cat tools/windows/not-portable.txt)
tested=$(GOOS=windows CGO_ENABLED=1 go list -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}' ./... | grep -vx tandem/internal/smoke)
# These packages also run their slow tests. Those of the others need a compiler or a fine clock, or take too long.
in_full='^tandem/(atomicfile|cli|cluster|internal|kvstore|perhost|xfer|node/(api|engine/worker))(/|$)|^tandem/node/models$'
mapfile -t full < <(grep -E "$in_full" <<<"$tested")
mapfile -t short < <(grep -vE "$not_portable|$in_full" <<<"$tested")

cat >"$logs/omitted.log" <<EOF
SKIP the root package and tools/...: they check the source, with the go command
SKIP internal/smoke: it builds the program with the go command; windows.py runs tandem.exe
SKIP node/engine/stock: its tests need llama.cpp's own libraries; windows_engine.py uses stand-ins
EOF

failed=()
stage() {
  echo "== Windows: $1"
  tools/windows/with-wine.sh "${@:2}" || failed+=("$1")
}
go_test() { # the stock engine of other tests is for Linux
  stage "$1" env -u TANDEM_TEST_ENGINE "$out/gotestsum" --format standard-quiet --hide-summary skipped --jsonfile "$logs/$1.json" --raw-command -- \
    tools/windows/go.sh test -json -ldflags='-s -extldflags=-static' -p 2 -parallel 4 -timeout 60m "${@:2}"
}
go_test full "${full[@]}"
go_test short -short "${short[@]}"
stage "beside a Linux node" python3 -u tools/e2e/windows.py --node bin/node --exe "$out/tandem.exe" --zip "$out"/*.zip --model "$model"
stage "the stock engine" python3 -u tools/e2e/windows_engine.py --node "$out/tandem.exe"
stage "the service" python3 -u tools/e2e/windows_service.py --exe "$out/tandem.exe"

python3 tools/test/skips.py "$logs"
[ ${#failed[@]} = 0 ] || { printf 'FAILED under Wine: %s\n' "${failed[@]}"; exit 1; }
