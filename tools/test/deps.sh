#!/usr/bin/env bash
# Installs the Debian packages whose files are missing, when run as root, and else names them.
# With TANDEM_TEST_STRICT, that is a failure.
#
#   deps.sh PACKAGE=FILE...
set -euo pipefail
missing=()
for pair; do
  [ -e "${pair#*=}" ] || missing+=("${pair%%=*}")
done
[ ${#missing[@]} -gt 0 ] || exit 0
if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
  if [ -n "${TANDEM_TEST_STRICT:-}" ]; then
    echo "missing packages: ${missing[*]}; install them, or run this as root on Debian" >&2
    exit 1
  fi
  echo "SKIP installing ${missing[*]}: it needs root on Debian; tests that need them skip or fail"
  exit 0
fi
echo "installing ${missing[*]}"
exec 9<"$0"
flock 9 # stages run side by side, and apt refuses a second caller
apt-get update -qq
DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
