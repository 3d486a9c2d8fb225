# shellcheck shell=bash disable=SC2154  # the variables are those of the caller
# Functions that measure the daemons named in the array `machines`, and print figures. Sourcing this file from the
# project root reads the caller's arguments: it sets $divisor, and narrows the array `parts` to those that are named.

usage() { sed -n '2,/^set /s/^# \?//p' "scripts/$(basename "$0")"; exit 2; }
divisor=1
while getopts 'd:h' option; do
  [[ $option = d && $OPTARG =~ ^([1-9][0-9]?|100)$ ]] || usage
  # shellcheck disable=SC2034  # for the caller
  divisor=$OPTARG
done
shift $((OPTIND - 1))
for part; do [[ " ${parts[*]} " = *" $part "* ]] || usage; done
[ $# = 0 ] || parts=("$@")

# The inputs are made with coreutils, so the program for inputs is not built.
P2P_REFERENCE=/dev/null source scripts/daemons.sh

has() { command -v "$1" >/dev/null; }
has ss || fail "ss is missing; it is in the package iproute2"

# Starts the machines. The first founds the network, as in normal use.
found_network() {
  local name first=${machines[0]}
  # shellcheck disable=SC2034  # daemons.sh exports it
  P2P_NODE_JOIN=$(on "$first" network create 2>/dev/null | sed -n 1p)
  start "$first"
  for name in "${machines[@]:1}"; do start "$name" --bootstrap "${address[$first]}"; done
  for name in "${machines[@]}"; do wait_for_peers "$name" $((${#machines[@]} - 1)); done
}

median() { sort -g | awk '{ all[NR] = $1 } END { print all[int((NR + 1) / 2)] }'; }
# column N: prints the median of a column of $work/runs
column() { cut -d' ' -f"$1" "$work/runs" | median; }
# row NAME FIGURE [GOAL]
row() { printf '%-58s %-28s %s\n' "$1" "$2" "${3:+goal: at most $3}"; }
ratio() { awk -v a="$1" -v b="$2" 'BEGIN { printf "%s s / %s s = %.2f", a, b, a / b }'; }
sent_bytes() {
  ss -HtinpO | awk -v pids="pid=($(IFS='|' && echo "${pids[*]}"))," '
    $0 ~ pids && match($0, /bytes_acked:[0-9]+/) { sum += substr($0, RSTART + 12, RLENGTH - 12) }
    END { printf "%.0f", sum }'
}
cpu_ms() { cpu_seconds "$@" | awk '{ printf "%.0f", $1 * 1000 }'; }
# settle SECONDS: waits until the daemons together use at most 20 ms in that time
settle() {
  local before=-100 now
  while now=$(cpu_ms "${machines[@]}") && ((now - before > 20)); do
    before=$now
    sleep "$1"
  done
}
