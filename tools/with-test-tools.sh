#!/usr/bin/env bash
# Runs a command with the tools that end-to-end tests need on the PATH, and gets
# those that are missing: the SDKs and linters in a virtual environment,
# the page's npm packages, Chromium from the distribution (as root only).
#
#   with-test-tools.sh COMMAND [ARGUMENT...]
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
venv=$root/build/venv

# Stages that run side by side set the tools up once. macOS has no flock.
exec 9<"$0"
! command -v flock >/dev/null || flock 9

if ! cmp -s "$root/tools/e2e/requirements.txt" "$venv/requirements.txt"; then
  echo "making $venv with the SDKs and linters"
  python3 -m venv "$venv"
  "$venv/bin/pip" install --quiet --disable-pip-version-check -r "$root/tools/e2e/requirements.txt"
  cp "$root/tools/e2e/requirements.txt" "$venv"
fi
if [ "$root/webui/package-lock.json" -nt "$root/webui/node_modules/.package-lock.json" ]; then
  npm --prefix "$root/webui" ci --no-audit --no-fund --loglevel=error
fi
if ! command -v chromium >/dev/null; then
  if [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    echo "installing Chromium"
    apt_lock=$root/tools/test/deps.sh # which takes it too
    flock "$apt_lock" apt-get update -qq
    flock "$apt_lock" apt-get install -y -qq chromium >/dev/null
  else
    echo "chromium is not installed and this is no root shell: install it, then run again" >&2
    exit 1
  fi
fi
exec 9<&-
export PATH=$venv/bin:$PATH
exec "$@"
