#!/usr/bin/env bash
# Looks for known vulnerabilities in the code that is really reached, and fails if there
# are any that concern tandem. Where the database cannot be reached it says so and succeeds: a machine
# without network must be able to build and test. GOVULNDB names another database.
set -euo pipefail
cd "$(dirname "$0")/.."
db=${GOVULNDB:-https://vuln.go.dev}
case $db in
  file://*) reachable=true ;;
  *) reachable=$(curl -fsS -m 10 -o /dev/null "$db/index/db.json" 2>/dev/null && echo true || echo false) ;;
esac
if [ "$reachable" = false ]; then
  echo "govulncheck: NOT RUN: $db cannot be reached from here. Nothing is known about vulnerabilities."
  exit 0
fi

# Faults of Ollama's server, none of which has a release that mends it. Only the folders of
# its module with the C and C++ sources of llama.cpp, and its template package, are linked in.
not_here="GO-2025-3557 GO-2025-3558 GO-2025-3559 GO-2025-3582 GO-2025-3689 GO-2025-3695 GO-2025-3824 GO-2025-4251"

status=0
report=$(go tool -modfile=tools/test/go.mod govulncheck -db "$db" ./...) || status=$?
named=$(sed -n 's/^Vulnerability #[0-9]*: //p' <<<"$report")
ours=$(grep -vxFf <(tr ' ' '\n' <<<"$not_here") <<<"$named" || true)
# 3 says that it found some: a report that names none was not understood.
if [ $status != 0 ] && { [ $status != 3 ] || [ -z "$named" ] || [ -n "$ours" ]; }; then
  echo "$report"
  echo "govulncheck: ended with $status; to be mended:" $ours
  exit 1
fi
echo "govulncheck: nothing that concerns tandem"
