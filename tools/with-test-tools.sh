#!/usr/bin/env bash
# Runs a command with the tools that end-to-end tests need on the PATH, and gets
# those that are missing: the SDKs and linters in a virtual environment,
# the web UI's npm packages and, with --browser, Chromium from the distribution (as root only).
#
#   with-test-tools.sh [--browser] COMMAND [ARGUMENT...]
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
venv=$root/build/venv

# Stages that run side by side set the tools up once. macOS has no flock.
exec 9<"$0"
! command -v flock >/dev/null || flock 9

if ! cmp -s "$root/tools/e2e/requirements.txt" "$venv/requirements.txt"; then
  echo "making $venv with the SDKs and linters"
  python3 -m venv --clear "$venv"
  "$venv/bin/pip" install --quiet --no-compile --disable-pip-version-check -r "$root/tools/e2e/requirements.txt"
  cp "$root/tools/e2e/requirements.txt" "$venv"
fi
if [ "$root/webui/package-lock.json" -nt "$root/webui/node_modules/.package-lock.json" ]; then
  npm --prefix "$root/webui" ci --no-audit --no-fund --loglevel=error
fi
if [ "$1" = --browser ]; then
  shift
  command -v chromium >/dev/null || TANDEM_TEST_STRICT=1 "$root/tools/test/deps.sh" chromium=/usr/bin/chromium
fi
exec 9<&-
export PATH=$venv/bin:$PATH
exec "$@"
