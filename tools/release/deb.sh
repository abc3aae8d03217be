#!/usr/bin/env bash
# Packs the directory of a release archive as a Debian package.
#
#   deb.sh DIRECTORY ARCHITECTURE OUTPUT    VERSION and SOURCE_DATE_EPOCH are set by release.sh
set -euo pipefail
umask 022
from=$1 architecture=$2 output=$3
tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
chmod 755 "$tree"

install -D -t "$tree/DEBIAN" "$(dirname "$0")"/debian/*
install -D "$from/tandem" "$tree/usr/bin/tandem"
install -D -m 644 "$from/ship/tandem.service" "$tree/usr/lib/systemd/system/tandem.service"
if [ -d "$from/completion" ]; then
  install -D -m 644 "$from/completion/tandem.bash" "$tree/usr/share/bash-completion/completions/tandem"
  install -D -m 644 "$from/completion/tandem.zsh" "$tree/usr/share/zsh/vendor-completions/_tandem"
  install -D -m 644 "$from/completion/tandem.fish" "$tree/usr/share/fish/vendor_completions.d/tandem.fish"
fi
mkdir -p "$tree/usr/share/doc/tandem"
tar -C "$from" --exclude=./tandem --exclude=./completion --mode=u+rw,go=rX -cf - . | tar -C "$tree/usr/share/doc/tandem" -xf -

# A development build sorts before its release, and by its commit time.
version=${VERSION/-dev/\~dev$(date -u -d "@$SOURCE_DATE_EPOCH" +%Y%m%d%H%M%S)}
symbols=$(readelf -V "$from/tandem")
glibc=$(grep -o 'GLIBC_[0-9.]*' <<<"$symbols" | sort -V | tail -1)
# Debian 13 and Ubuntu 24.04 have the C++ runtime of GCC 14. It is enough for a program from a newer
# compiler too, unless that uses a later symbol version.
runtime=$("${CXX:-g++}" -dumpversion | cut -d. -f1)
if [ "$runtime" -gt 14 ] && ! grep -qE 'GLIBCXX_3\.4\.(3[4-9]|[4-9][0-9])|CXXABI_1\.3\.(1[6-9]|[2-9][0-9])' <<<"$symbols"; then
  runtime=14
fi
cat >"$tree/DEBIAN/control" <<EOF
Package: tandem
Version: $version
Architecture: $architecture
Maintainer: ${DEB_MAINTAINER:-tandem project}
Installed-Size: $(du -sk --apparent-size "$tree/usr" | cut -f1)
Depends: libc6 (>= ${glibc#GLIBC_}), libstdc++6 (>= $runtime), ca-certificates, passwd
Recommends: libgomp1, libvulkan1
Suggests: mesa-vulkan-drivers, libfabric1, polkitd
Section: net
Priority: optional
Description: LLM server that spans the machines you own
 Serves GGUF models over the OpenAI, Anthropic and Ollama APIs, with a shared
 prefix cache, failover and pipeline parallelism.
EOF
dpkg-deb --root-owner-group -Zgzip --build "$tree" "$output" >/dev/null
