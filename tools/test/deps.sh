#!/usr/bin/env bash
# Installs the optional Debian packages of the tests, when run as root: libfabric-dev for the
# RDMA tests, and ccache, which saves one compilation of llama.cpp.
set -euo pipefail
missing=()
[ -e /usr/include/rdma/fabric.h ] || missing+=(libfabric-dev)
command -v ccache >/dev/null || missing+=(ccache)
if [ ${#missing[@]} -gt 0 ] && [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
  echo "installing ${missing[*]}"
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
fi
if [ ! -e /usr/include/rdma/fabric.h ]; then
  echo "SKIP RDMA tests: install libfabric-dev to run them"
fi
