#!/usr/bin/env bash
# Builds what is given to others: one archive per processor with the program, its bill
# of materials and licences, shell completion, manual, dashboard and alerts; the same as a
# Debian package; and SHA256SUMS.
#
#   release.sh [--out DIR] [PROCESSOR...]     x86-64-v2, x86-64-v3, x86-64-v4, arm64, windows, darwin-arm64
#
# The default is x86-64-v3, and windows if its tools are installed.
#
# x86-64-v3 is any PC since about 2015 (AVX2). On one that is older the program refuses
# to start: x86-64-v2 is for that, several times slower. arm64 means
# ARMv8.2 with dot products and half precision: Raspberry Pi 5, Apple and Ampere, not the
# Pi 4. It is built here if this is arm64, or with aarch64-linux-gnu-g++ (Debian:
# g++-aarch64-linux-gnu). windows is a zip for x86-64-v3, built with mingw-w64 (Debian:
# g++-mingw-w64-x86-64-posix and zip). darwin-arm64 is for Apple silicon; only a Mac builds it, and
# there it is the default. The same commit gives the same bytes with the same compilers.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
cd "$root"
out=$root/build/release
processors=()
while [ $# -gt 0 ]; do
  case $1 in
    --out) mkdir -p "$2"; out=$(cd "$2" && pwd); shift 2 ;;
    x86-64-v[234] | arm64 | windows | darwin-arm64) processors+=("$1"); shift ;;
    *) echo "$1: allowed: --out DIR, x86-64-v2, x86-64-v3, x86-64-v4, arm64, windows, darwin-arm64" >&2; exit 2 ;;
  esac
done
if [ ${#processors[@]} = 0 ]; then
  if [ "$(uname -s)" = Darwin ]; then
    processors=(darwin-arm64)
  elif command -v x86_64-w64-mingw32-g++-posix >/dev/null && command -v zip >/dev/null; then
    processors=(x86-64-v3 windows)
  else
    echo "SKIP the zip for Windows: install g++-mingw-w64-x86-64-posix and zip"
    processors=(x86-64-v3)
  fi
fi

VERSION=$(tools/version.sh)
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export VERSION SOURCE_DATE_EPOCH
mkdir -p "$out"
. tools/release/target.sh

# RDMA is compiled in where the headers of libfabric are; the library is opened at run
# time, if at all.
tags=
[ ! -e /usr/include/rdma/fabric.h ] || tags=fabric

# zip_folder NAME replaces a folder of $out with its archive. The runtime of mingw-w64 is
# linked into the program, so its licences go with it.
zip_folder() (
  cd "$out"
  cp /usr/share/doc/mingw-w64-common/copyright "$1/MINGW-W64-LICENSES.txt"
  find "$1" -exec touch -d "@$SOURCE_DATE_EPOCH" {} +
  rm -f "$1.zip"
  find "$1" -type f | LC_ALL=C sort | TZ=UTC zip -q -9 -X "$1.zip" -@
  rm -rf "$1"
)

# bsd_tar_folder NAME does the same with macOS's tar, which can neither sort nor set times.
bsd_tar_folder() (
  cd "$out"
  export TZ=UTC COPYFILE_DISABLE=1
  find "$1" -exec touch -t "$(git -C "$root" log -1 --date=format-local:%Y%m%d%H%M.%S --format=%cd)" {} +
  find "$1" | LC_ALL=C sort | tar -cnf - --format ustar --uid 0 --gid 0 --numeric-owner -T - | gzip -9n >"$1.tar.gz"
  rm -rf "$1"
)

for processor in "${processors[@]}"; do
  use_target "$processor"
  name=tandem-$VERSION-$TARGET_NAME
  folder=$out/$name
  rm -rf "$folder"
  mkdir -p "$folder"
  program=$folder/tandem$(go env GOEXE)
  echo "== $name"
  [ "$GOOS" != linux ] || [ -n "$tags" ] || echo "SKIP RDMA in $name: install libfabric-dev"
  go build -tags "$tags" -ldflags "-s -w -X tandem/node.Version=$VERSION -X tandem/internal/program.committed=$SOURCE_DATE_EPOCH" -o "$program" .
  env -u GOOS -u GOARCH -u CC -u CXX python3 tools/release/sbom.py "$program" "$folder"
  cp tools/release/archive-readme.txt "$folder/README.md"
  cp -r CHANGELOG.md ARCHITECTURE.md HACKING.md docs ship "$folder"
  if [ "$GOOS" = windows ]; then
    zip_folder "$name"
    continue
  fi
  if "$program" version >/dev/null 2>&1; then
    mkdir "$folder/completion"
    for shell in bash zsh fish; do
      "$program" completion $shell >"$folder/completion/tandem.$shell"
    done
  else
    echo "this machine cannot run it: no files for completion; \`tandem completion SHELL\` prints them there"
  fi
  if [ "$GOOS" = darwin ]; then
    bsd_tar_folder "$name"
    continue
  fi
  if command -v dpkg-deb >/dev/null; then
    tools/release/deb.sh "$folder" "$GOARCH" "$out/$name.deb"
  else
    echo "SKIP $name.deb: dpkg-deb is not installed"
  fi
  tar --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner -C "$out" -cf - "$name" | gzip -9n >"$out/$name.tar.gz"
  rm -rf "$folder"
done
command -v sha256sum >/dev/null || sha256sum() { shasum -a 256 "$@"; }
(cd "$out" && sha256sum tandem-"$VERSION"-*-*.* | tee SHA256SUMS)
