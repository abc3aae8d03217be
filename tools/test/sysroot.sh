#!/usr/bin/env bash
# Installs packages of another Debian release in a new directory, as root. DEBIAN_MIRROR names a mirror.
#
#   sysroot.sh RELEASE DIRECTORY PACKAGE...
set -euo pipefail
export DEBIAN_FRONTEND=noninteractive
"$(dirname "$0")/deps.sh" debootstrap=/usr/sbin/debootstrap debian-archive-keyring=/usr/share/keyrings/debian-archive-keyring.gpg
rm -rf --one-file-system "$2"
mkdir -p "$2"
debootstrap --variant=minbase "$1" "$2" ${DEBIAN_MIRROR:+"$DEBIAN_MIRROR"} | tail -1
cp /etc/hosts /etc/resolv.conf "$2/etc/"
chroot "$2" apt-get install -y -qq --no-install-recommends "${@:3}" >/dev/null
