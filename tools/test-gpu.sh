#!/usr/bin/env bash
# Compares both engines on a GPU with the CPU: on Mesa's software Vulkan device, unless
# GGML_VK_VISIBLE_DEVICES names another. The stock engine gets Debian sid's Mesa. A skipped test is a failure. The embedded engine's
# backend is not put beside bin/node, which would then use the GPU of this machine.
# With --trained, it runs only tools/e2e/trained_gpu.py, which gets the further arguments and needs two GPUs.
set -euo pipefail
cd "$(dirname "$0")/.."
sysroot=
if [ -z "${GGML_VK_VISIBLE_DEVICES:-}" ]; then
  tools/test/deps.sh "mesa-vulkan-drivers=/usr/lib/$(uname -m)-linux-gnu/libvulkan_lvp.so"
  VK_DRIVER_FILES=$(ls /usr/share/vulkan/icd.d/lvp_icd*.json | tail -n 1)
  # Optimizing the shaders takes longer than running these models.
  export VK_DRIVER_FILES VK_ICD_FILENAMES=$VK_DRIVER_FILES GGML_VK_VISIBLE_DEVICES=0 GALLIVM_PERF=nopt
  sysroot=$(tools/engine/test-sysroot.sh)
fi
log=$(mktemp)
trap 'rm -f "$log"' EXIT

# passes PACKAGE TEST [FLAG...]
passes() {
  go test "$1" -run "^$2\$" -count 1 -timeout 30m -v "${@:3}" | tee "$log"
  grep -q -- "^--- PASS: $2 " "$log"
}

# The stock engine sees the software device twice.
use_stock_engine() {
  [ -n "$sysroot" ] || return 0
  VK_DRIVER_FILES=$(ls "$sysroot"/usr/share/vulkan/icd.d/lvp_icd*.json | tail -n 1)
  # With Mesa 26's emulated matrix units, batches of 65 or 217 tokens are wrong, in llama-server too.
  export TANDEM_TEST_ENGINE=$sysroot VK_ICD_FILENAMES=$VK_DRIVER_FILES GGML_VK_DISABLE_COOPMAT=1 GGML_VK_VISIBLE_DEVICES=0,0
}

if [ "${1:-}" = --trained ]; then
  use_stock_engine
  unset GALLIVM_PERF
  python3 tools/e2e/trained_gpu.py --node bin/node --engine "$TANDEM_TEST_ENGINE" "${@:2}" \
    --models "$(tools/smollm2.sh build)" "$(tools/smollm2.sh build ibm-granite/granite-4.0-350m)"
  exit
fi

(
  use_stock_engine
  devices=Vulkan0
  [[ $GGML_VK_VISIBLE_DEVICES != *,* ]] || devices+=,Vulkan1
  TANDEM_TEST_DEVICE=Vulkan0 passes ./node/engine/stock TestGPUBuffers
  for test in TestUnifiedCacheSharesPrefixesAndClosesGaps TestMTPInAUnifiedCache; do
    TANDEM_TEST_DEVICE=$devices passes ./node/engine/stock $test
  done
  passes ./node/engine/stock TestStagesOnGPU
  passes ./node/engine/stock TestGraphStagesOnGPU
  rm -rf build/_refused
  mkdir build/_refused
  python3 tools/e2e/graph_stages.py --generate build/_refused
  passes ./node/internal/pipeline TestSparseStagesOnAGPUSurviveALoss -samples "$PWD/build/_refused"
  python3 tools/e2e/stock_gpu.py --node bin/node --engine "$TANDEM_TEST_ENGINE"
  python3 tools/e2e/spot_checks.py --node bin/node --engine "$TANDEM_TEST_ENGINE" --model "$(tools/smollm2.sh build)"
)

backends=$PWD/build/test-gpu
tools/release/backends.sh --out "$backends" vulkan
# GPUs that multiply bytes would round as the CPU does.
TANDEM_TEST_GPU=$backends GGML_VK_DISABLE_INTEGER_DOT_PRODUCT=1 passes ./node/engine/llama TestGPU
