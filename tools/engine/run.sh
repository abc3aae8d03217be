#!/usr/bin/env bash
# Runs a program of build/engine, which is an upstream release or a Debian sysroot.
#
#   run.sh PROGRAM [ARGUMENT...]    paths among the arguments must be absolute
set -euo pipefail
engine=$(cd -P "${TANDEM_TEST_ENGINE:-$(dirname "$0")/../../build/engine}" && pwd)
program=$1
shift
if [ -x "$engine/$program" ]; then
  exec "$engine/$program" "$@"
fi
lib=$engine/usr/lib/$(uname -m)-linux-gnu
file=$engine/usr/bin/$program
[ -e "$file" ] || file=$engine/usr/libexec/$(uname -m)-linux-gnu/llama/bin/$program
[ -e "$file" ] || file=$engine/usr/libexec/$(uname -m)-linux-gnu/llama.cpp-tests/$program
cd "$lib/ggml/backends0" # ggml looks for its backends in the working directory
exec "$lib"/ld-linux-*.so.? --library-path "$lib:$lib/llama" "$file" "$@"
