#!/usr/bin/env bash
# Prints the first Debian suite and mirror that have a release of llama.cpp. Once sid has moved on,
# testing keeps the release for some days, and the snapshot archive for good.
#
#   debian-source.sh VERSION    DEBIAN_MIRROR and DEBIAN_SNAPSHOT name other archives
set -euo pipefail
mirror=${DEBIAN_MIRROR:-http://deb.debian.org/debian}
# A day on which sid had the pinned release.
snapshot=${DEBIAN_SNAPSHOT:-http://snapshot.debian.org/archive/debian/20261030T120000Z}

releases() {
  curl -fsSL --max-time 300 --retry 2 "$2/dists/$1/main/binary-$(dpkg --print-architecture)/Packages.xz" | xz -d |
    awk '$1 == "Package:" { name = $2 } name == "libllama0" && $1 == "Version:" { print $2 }' | sed -E 's/^[0-9]+://; s/[-+~].*//'
}

for source in "sid $mirror" "testing $mirror" "sid $snapshot"; do
  found=$(releases "${source%% *}" "${source#* }") || found=
  if grep -qxF "$1" <<<"$found"; then
    echo "$source"
    exit 0
  fi
  echo "$source has llama.cpp ${found:-in no version}, not $1" >&2
done
echo "set DEBIAN_SNAPSHOT to an archive that has it, or move the pin (HACKING.md)" >&2
exit 1
