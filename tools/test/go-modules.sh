#!/usr/bin/env bash
# Downloads the Go modules of the program and of its checks, for all systems. Go does not repeat a
# failed request, so this script does.
set -euo pipefail
cd "$(dirname "$0")/../.."

download() {
  for pause in 5 20; do
    go -C "$1" mod download && return
    echo "retrying the download in $pause s" >&2
    sleep $pause
  done
  go -C "$1" mod download
}

download .
download tools/test
download tools/compat/apicheck
