#!/bin/sh
# Lists the project's files, also in a copy without .git. It leaves out what .gitignore does.
set -eu
cd "$(dirname "$0")/../.."
find . \( -path ./bin -o -path ./build -o -name .git -o -name node_modules -o -name __pycache__ -o -name .venv \) -prune -o \
  -type f ! -path ./tandem ! -name '*.test' \( ! -name '*.gguf' -o -path './node/models/builtin/*' \) -print | cut -c 3-
