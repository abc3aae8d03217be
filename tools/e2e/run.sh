#!/usr/bin/env bash
# End-to-end tests against the built program: the official SDKs, the commands of
# the README, the page in Chromium and the case files. Starts the nodes it needs
# on free ports, each with a data folder of its own, and ends them by pid.
# E2E_STEPS is a regular expression that selects steps by their title.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
cd "$root"
node=$root/bin/node
engine=${TANDEM_TEST_ENGINE:-$root/build/engine}
cases=${CASES:-$root/../shared/cases/run}
work=$(mktemp -d)
pids=()
finish() {
  for pid in "${pids[@]}"; do kill "$pid" 2>/dev/null || true; done
  for pid in "${pids[@]}"; do wait "$pid" 2>/dev/null || true; done
  rm -rf "$work"
}
trap finish EXIT

# start NAME MODEL [FLAG...] starts a node and sets base to its address.
start() {
  local name=$1 model=$2
  shift 2
  local port
  port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
  base=http://127.0.0.1:$port
  "$node" serve --data-dir "$work/$name" --listen "127.0.0.1:$port" --gossip 127.0.0.1:0 --peer 127.0.0.1:0 --model "$model" "$@" >"$work/$name.out" 2>"$work/$name.log" &
  pids+=($!)
  for _ in $(seq 300); do
    if curl -fsS -o /dev/null "$base/readyz" 2>/dev/null; then return; fi
    kill -0 "${pids[-1]}" 2>/dev/null || break
    sleep 0.1
  done
  echo "node $name did not become ready:" >&2
  cat "$work/$name.log" >&2
  exit 1
}

fail=0
step() {
  local title=$1 began=$SECONDS
  shift
  if [[ ! $title =~ ${E2E_STEPS:-.} ]]; then
    echo "SKIP $title: not in E2E_STEPS"
    return
  fi
  echo "== $title"
  "$@" || { fail=1; echo "== FAILED: $*"; }
  echo "== $((SECONDS - began)) s"
}

model=$(tools/smollm2.sh "$root/build")
name=$(basename "$model" .gguf)

start main "$model"
step "official SDKs against $name" python tools/e2e/sdk.py "$base" "$name"
step "requests of Open WebUI and LangChain" python tools/e2e/clients.py "$base" "$name"
step "commands of the README" python tools/e2e/readme.py "$base" "$name" "$node" "$work/main"
step "the page in Chromium, with a node that fails on request" npm --silent --prefix webui run e2e
step "the page in Chromium" env BASE_URL="$base" NODE_BINARY="$node" npm --silent --prefix webui run e2e

# Three nodes. The one that is asked has another model, so that everything goes to the
# others.
start c1 "$model" --secret secret-of-the-tests --kv-ram 64MiB
first=$(sed -n 's/.*--join \([^ ]*\).*/\1/p' "$work/c1.out")
start c2 "$model" --secret secret-of-the-tests --kv-ram 64MiB --join "$first"
start c3 tandem-tiny --secret secret-of-the-tests --kv-ram 64MiB --join "$first"
step "the third node lists $name" curl -fsS --retry 100 --retry-delay 1 --retry-all-errors -o /dev/null "$base/v1/models/$name"
step "official SDKs against a cluster" python tools/e2e/sdk.py "$base" "$name"
step "the same clients against a cluster" python tools/e2e/clients.py "$base" "$name"
kill "${pids[@]: -3}" || true

start builtin tandem-tiny
step "the built-in model" python tools/builtin-model/eval.py --base "$base" --at-least 40

step "a cluster under churn" python tools/e2e/churn.py --node "$node" --minutes "${CHURN:-0.7}"
step "models compete under churn" python tools/e2e/churn.py --node "$node" --nodes 3 --models 3 --max-models 1 --parallel 2 --clients 8 --tokens 40 --minutes 0.3

step "KV that moves, under faults" python tools/e2e/transfers.py --node "$node" --transfers "${TRANSFERS:-60}"

step "the same over sockets" python tools/e2e/transfers.py --node "$node" --transfers "${TRANSFERS:-30}" --way network
if [ -e /usr/include/rdma/fabric.h ]; then
  step "the same through libfabric" python tools/e2e/transfers.py --node "$node" --transfers "${TRANSFERS:-30}" --way rdma:net
fi

step "kept KV under kills and damage" python tools/e2e/kvcrash.py --node "$node" --kills "${KILLS:-12}"

step "a prefix larger than --kv-ram" python tools/e2e/long_prefix.py --node "$node" --tokens 4096
step "prefix cache hits in a conversation" python tools/e2e/conversation.py --node "$node" --model "$model" --tokens 1200

step "speculative decoding" python tools/e2e/speculation.py --node "$node" --model "$model" --responses 7 --rounds 0
step "two GPUs from one command" python tools/e2e/gpus.py --node "$node"
step "pipeline stages" python tools/e2e/pipeline.py --node "$node" --engine "$engine" --model "$model"

step "stock engine: SDKs, cluster features and worker kills" python tools/e2e/engine.py --node "$node" --engine "$engine" --model "$model" --kills "${WORKER_KILLS:-6}" --tokens 4096 --threads 2
step "stock engine: recent architectures" python tools/e2e/architectures.py --node "$node" --engine "$engine" --models "${ARCHITECTURES:-qwen35,mla}"
step "stock engine: vision" python tools/e2e/vision.py --node "$node" --engine "$engine"
step "stock engine: images in a cluster" python tools/e2e/vision_cluster.py --node "$node" --engine "$engine" --models qwen35
step "engine install" python tools/e2e/engine_install.py --node "$node" --engine "$engine"

step "access without a key or the secret" python tools/e2e/outsider.py --node "$node"

if [ -x "$cases" ]; then
  # The runner starts a node of its own for each case. Not in the list: cases of
  # clusters and the browser; hos-06, which counts on a vocabulary that spells </s>
  # in three tokens (SmolLM2's takes two).
  step "case files" python3 "$cases" --node "$node" --ref "$model" --model "$name" --set eos=2 \
    --case "${CASE:-api-01,api-02,api-04,api-06,api-08,api-09,api-11,api-12,can-01,can-03,ctx-01,ctx-03,ctx-05,hos-01,hos-03,hos-05,hos-07,hos-09,hos-11}"
else
  echo "SKIP case files: they are not in this repository; CASES names their runner"
fi
exit $fail
