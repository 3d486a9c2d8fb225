#!/usr/bin/env bash
# Lints the JavaScript of the dashboard and its tests, and checks the dashboard's JSDoc types. Needs Node.js 26 or
# later, and npm. With --install it only installs the tools, including axe-core for the browser tests.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
tools=.ci/page
installed=$tools/node_modules/.installed-lock.json

case "$*" in
  "" | --install) ;;
  *) echo "usage: $0 [--install]" >&2 && exit 2 ;;
esac
for program in node npm; do
  command -v "$program" >/dev/null || { echo "$program is missing" >&2 && exit 1; }
done
if ! cmp -s "$tools/package-lock.json" "$installed"; then
  (cd "$tools" && npm ci --include=dev)
  cp "$tools/package-lock.json" "$installed"
fi
[ "$*" != --install ] || exit 0

code=0
"$tools/node_modules/.bin/eslint" --config "$tools/eslint.config.js" --max-warnings 0 node tests "$tools" || code=1
node "$tools/check-types.js" || code=1
exit "$code"
