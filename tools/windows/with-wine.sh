#!/usr/bin/env bash
# Runs a command in a new network namespace, beside a fresh Windows that wine.sh runs programs in.
# It needs root. The first run installs Debian 13's Wine 10 in a sysroot: Go needs Wine 9 or later.
#
#   with-wine.sh COMMAND...
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
store=$root/build/_windows
export WINE=$root/tools/windows/wine.sh WINE_SYSROOT=$store/sysroot
export WINEDEBUG=${WINEDEBUG:--all} WINEDLLOVERRIDES='mscoree,mshtml,winemenubuilder.exe=' LC_ALL=C.UTF-8

if [ -z "${WINE_NAMESPACE:-}" ]; then
  [ "$(id -u)" = 0 ] || { echo "Wine runs in namespaces, which need root" >&2; exit 1; }
  if [ ! -x "$WINE_SYSROOT/usr/lib/wine/wine64" ]; then
    "$root/tools/test/sysroot.sh" trixie "$WINE_SYSROOT" wine wine64
  fi
  WINE_NAMESPACE=1 exec unshare -n -m "$0" "$@"
fi
ip link set lo up
# A network adapter for the node to advertise. It leads nowhere.
ip link add lan type veth peer name lan-end
ip address add 10.78.0.2/24 dev lan
ip link set lan up
ip link set lan-end up

server() { WINE_PROGRAM=wineserver64 "$WINE" "$@" </dev/null >/dev/null 2>&1; }
boot() { "$WINE" wineboot "$@" </dev/null >/dev/null 2>&1; }

# Setting up a prefix takes long, so each run gets hard links to one. Wine replaces the
# files that it changes.
if [ ! -d "$store/prefix" ]; then
  export WINEPREFIX=$store/prefix.new
  rm -rf "$WINEPREFIX"
  boot --init
  server --wait
  mv "$WINEPREFIX" "$store/prefix"
fi
WINEPREFIX=$(mktemp -d "$store/run.XXXXXX")
export WINEPREFIX
trap 'server --kill || true; server --wait; rm -rf "$WINEPREFIX"' EXIT
trap 'exit 143' TERM INT
cp -al "$store/prefix/." "$WINEPREFIX"
cp --remove-destination "$store"/prefix/*.reg "$WINEPREFIX" # Wine writes a registry file with several links in place
# Wine's own processes start here, or they would keep the output of the first program open.
server --persistent
boot
"$@"
