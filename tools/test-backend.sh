#!/usr/bin/env bash
# Runs the features that are on by default on two cards. Run it through tools/engine/with-backend.sh.
set -euo pipefail
cd "$(dirname "$0")/.."
export FAKE_HIP=8192,8192
node=(--node bin/node --engine "$TANDEM_TEST_ENGINE")

python3 tools/e2e/backends.py --node bin/node
python3 tools/e2e/stock_gpu.py "${node[@]}"
python3 tools/e2e/graph_stages.py "${node[@]}"
python3 tools/e2e/trained_gpu.py "${node[@]}" --kv-types q4_0 --models "$(tools/smollm2.sh build)"

# The driver's tests of restores, pools, speculation, images and shared prefill, with each model divided between the cards.
tests='RestoreIsExact|MTP|SharedPrefill|ExportedState|Refill|CompactWindow|Rollback|UnifiedCacheShares|ImagesInA|WithImages|WholeStateCont|LargeMicroBatch|HybridDraft'
TANDEM_TEST_DEVICE=${TANDEM_TEST_BACKEND}0,${TANDEM_TEST_BACKEND}1 go test ./node/engine/stock -short -count 1 -run "$tests"

# Stages with experts, on one card.
export FAKE_HIP=8192
log=$(mktemp)
trap 'rm -f "$log"' EXIT
go test ./node/engine/stock -short -count 1 -run StagesWithExpertCache
FAKE_HIP_LOG=$log GGML_CUDA_DISABLE_GRAPHS=1 go test ./node/engine/stock -short -count 1 -v -run StagesLaunchNoMoreKernels
