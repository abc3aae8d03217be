#!/usr/bin/env bash
# Installs the pinned Open WebUI into build/open-webui, unless it is there. It does not run on
# Python 3.13 or later, so it gets its own Python.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
venv=$here/../../build/open-webui
if ! cmp -s "$here/requirements.txt" "$venv/requirements.txt"; then
  rm -rf "$venv"
  micromamba create -q -y -p "$venv" --override-channels -c conda-forge python=3.12 pip
  "$venv/bin/pip" install --quiet --disable-pip-version-check --no-deps --no-compile -r "$here/requirements.txt"
  cp "$here/requirements.txt" "$venv"
fi
