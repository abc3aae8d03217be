#!/usr/bin/env bash
# Prints the path of SmolLM2-135M-Instruct (Q8_0) in folder $1, for tests and benches. If
# it is not there, bin/node gets it from its maker's repository on Hugging Face.
set -euo pipefail
node=$(cd "$(dirname "$0")/.." && pwd)/bin/node
repository=${2:-135M} # another size, such as 360M, or another model as OWNER/NAME
[[ $repository == */* ]] || repository=HuggingFaceTB/SmolLM2-$repository-Instruct
name=${repository#*/}
target=$1/$name.gguf
if [ ! -f "$target" ]; then
  mkdir -p "$1"
  work=$(mktemp -d "$1/tmp.XXXXXX")
  trap 'rm -rf "$work"' EXIT
  # No node listens on port 0, so the program gets the model itself, into that folder.
  "$node" pull "hf.co/$repository" --data-dir "$work" --listen 127.0.0.1:0 >&2
  largest=$(ls -S "$work/models/blobs" | sed -n 1p) # beside it is the built-in model
  mv "$work/models/blobs/$largest" "$target"
fi
echo "$target"
