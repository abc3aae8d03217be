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
glibc=$(readelf -V "$from/tandem" | grep -o 'GLIBC_[0-9.]*' | sort -V | tail -1)
cat >"$tree/DEBIAN/control" <<EOF
Package: tandem
Version: $version
Architecture: $architecture
Maintainer: ${DEB_MAINTAINER:-tandem project}
Installed-Size: $(du -sk --apparent-size "$tree/usr" | cut -f1)
Depends: libc6 (>= ${glibc#GLIBC_}), libstdc++6 (>= $("${CXX:-g++}" -dumpversion | cut -d. -f1)), ca-certificates, passwd
Recommends: libgomp1, libvulkan1
Suggests: mesa-vulkan-drivers, libfabric1, polkitd
Section: net
Priority: optional
Description: LLM server that spans the machines you own
 Serves GGUF models over the OpenAI, Anthropic and Ollama APIs, with a shared
 prefix cache, failover and pipeline parallelism.
EOF
dpkg-deb --root-owner-group -Zgzip --build "$tree" "$output" >/dev/null
