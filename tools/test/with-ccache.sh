#!/usr/bin/env bash
# Runs a command with ccache in front of the C and C++ compilers, if it is installed or can be.
# Go compiles cgo sources again for the race detector, although their flags are the same.
#
#   with-ccache.sh COMMAND...
set -euo pipefail
[ -z "${TANDEM_CCACHE:-}" ] || exec "$@" # inside another call
export TANDEM_CCACHE=1
TANDEM_TEST_STRICT= "$(dirname "$0")/deps.sh" ccache=/usr/lib/ccache

# The cache lasts for one run, because its keys do not say what -march=native means on this CPU.
CCACHE_DIR=$(mktemp -d)
trap 'rm -rf "$CCACHE_DIR"' EXIT
export CCACHE_DIR

# Go gives each build its own -frandom-seed and include directory, so compare the preprocessed source.
export CCACHE_SLOPPINESS=random_seed
export CCACHE_NODIRECT=1

# Setting CC instead would change Go's cache keys, and `make build` would compile everything again.
PATH=/usr/lib/ccache:$PATH "$@"
