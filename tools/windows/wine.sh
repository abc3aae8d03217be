#!/usr/bin/env bash
# Runs a Windows program, inside with-wine.sh: wine.sh PROGRAM ARGUMENT...
# Only /usr is taken from Wine's sysroot, so the program sees this machine's files on drive Z:.
exec unshare -m sh -c 'mount --bind "$0/usr" /usr && exec "/usr/lib/wine/${WINE_PROGRAM:-wine64}" "$@"' "${WINE_SYSROOT:?run this inside with-wine.sh}" "$@"
