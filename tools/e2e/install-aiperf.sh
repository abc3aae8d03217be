#!/usr/bin/env bash
# Installs NVIDIA's aiperf (Apache-2.0) in the directory $1, with SmolLM2's tokenizer, so that it
# can run without a network. Its trace mode takes a tokenizer only from a whole repository in a
# Hugging Face cache.
set -euo pipefail
prefix=$1
version=0.13.0
[ "$(cat "$prefix/installed" 2>/dev/null)" != $version ] || exit 0
# It does not run on Python 3.14 or later.
rm -rf "$prefix"
micromamba create -q -y -p "$prefix" --override-channels -c conda-forge python=3.13 pip
"$prefix/bin/pip" install --quiet --disable-pip-version-check "aiperf==$version"
HF_HOME=$prefix/huggingface "$prefix/bin/hf" download --quiet HuggingFaceTB/SmolLM2-135M-Instruct >/dev/null
echo $version >"$prefix/installed"
