#!/usr/bin/env bash
# Runs ruff and mypy on Python and oxlint on TypeScript and JavaScript, except on the files in
# lint-exempt.txt. Run it through tools/with-test-tools.sh.
set -euo pipefail
cd "$(dirname "$0")/../.."
files() { tools/test/files.sh | grep -E "\.($1)\$" | grep -vxFf tools/test/lint-exempt.txt; }
status=0
files py | xargs -d '\n' ruff check || status=1
# Tests need no type annotations.
files py | grep -vE '^tools/e2e/|_test\.py$|/testdata/' | xargs -d '\n' mypy || status=1
files 'ts|tsx|mjs' | xargs -d '\n' webui/node_modules/.bin/oxlint --config webui/.oxlintrc.json --deny-warnings || status=1
exit $status
