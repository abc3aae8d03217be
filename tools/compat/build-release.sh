#!/usr/bin/env bash
# Builds the binary or the Debian package of an earlier release from the Git history. The user's
# cache keeps it for all checkouts. Run it through make, which sets the compilers' flags.
#
#   build-release.sh binary | deb VERSION_OR_COMMIT OUTPUT
set -euo pipefail
cd "$(dirname "$0")/../.."
kind=$1 version=$2 output=$3
revision=$(awk -v version="$version" '$1 == version { print $2 }' VERSIONS)
if ! commit=$(git rev-parse --verify --quiet "${revision:-$version}^{commit}"); then
  echo "this clone lacks commit ${revision:-$version}; fetch it, or name a binary with OLD=" >&2
  exit 1
fi

# Benchmarks compare the release with bin/node, so both must come from the same tools. The compiler's
# macros give its version, and what -march=native means on this CPU.
read -ra flags <<<"$CGO_CFLAGS"
toolchain=$({
  go version
  "$(go env CC)" "${flags[@]}" -dM -E -x c /dev/null | sort
  [ ! -e /usr/include/rdma/fabric.h ] || echo fabric
} | cksum | cut -d ' ' -f 1)
kept=${XDG_CACHE_HOME:-$HOME/.cache}/tandem-tests/releases/$commit-$toolchain/${version//\//-}.$kind

if [ ! -f "$kept" ]; then
  source=$(mktemp -d)
  trap 'rm -rf "$source" "$kept.$$"' EXIT
  git clone --quiet --no-checkout . "$source"
  git -C "$source" checkout --quiet "$commit"
  mkdir -p "$(dirname "$kept")"
  if [ "$kind" = deb ]; then
    # These packages depend on their compiler's libstdc++, and the guests have only Debian's.
    PATH=$(go env GOROOT)/bin:/usr/bin:$PATH "$source/tools/release/release.sh" x86-64-v3
    cp "$source"/build/release/*.deb "$kept.$$"
  else
    CXX=$TANDEM_CXX make -C "$source" build VERSION="$version"
    cp "$source/bin/node" "$kept.$$"
  fi
  mv "$kept.$$" "$kept" # an interrupted copy must not count as a build
fi
mkdir -p "$(dirname "$output")"
cp "$kept" "$output"
