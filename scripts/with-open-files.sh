#!/bin/sh
# Cargo's test runner: runs a command with the same open-file limit that the daemon sets for itself.
#
# Ten tests share one process, and together they can exceed a user's usual limit of 1,024, or 256 on macOS.

# shellcheck disable=SC3045 # dash, bash and BusyBox all have these options.
if [ "$(ulimit -Sn)" != unlimited ] && [ "$(ulimit -Sn)" -lt 10240 ]; then
    ulimit -Sn 10240 2>/dev/null || ulimit -Sn "$(ulimit -Hn)"
fi
exec "$@"
