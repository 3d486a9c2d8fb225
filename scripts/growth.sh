#!/usr/bin/env bash
# Measures how add and get scale with file size, file count and chunk count, at 1/8, 1/4, 1/2 and all of each.
#
#   scripts/growth.sh [-g GIB] [-f FILES] [-c CHUNKS]
#
# GIB is the file size (10), FILES the number of small files (100000), CHUNKS the number of 1 KiB chunks (1000000); 0
# skips a series. Each run uses two new nodes on loopback. "x" is the time relative to the previous row: 2 is linear.
# Needs disk space of three times the file size, bash, awk, coreutils and Linux's /proc.
set -euo pipefail

gib=10
files=100000
chunks=1000000
while getopts 'g:f:c:h' option; do
  case "$option" in
    g) gib=$OPTARG ;;
    f) files=$OPTARG ;;
    c) chunks=$OPTARG ;;
    *) sed -n '2,8p' "$0" | cut -c3-; exit 2 ;;
  esac
done

cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/daemons.sh

printf '%-24s %9s %6s %9s %6s  %s\n' "$(nproc) cores, $(uname -sm)" "add, s" "x" "get, s" "x" "peaks of both, MiB"

ratio() { awk -v a="$1" -v b="$2" 'BEGIN { if (b > 0) printf "%.2f", a / b }'; }
add() { on holder add --replicas 1 "$@" "$work/input" >"$work/root"; }
# measure LABEL [OPTION...]: adds $work/input to one node, and gets it from another
measure() {
  local label=$1 add get
  shift
  # The sync keeps earlier writes and deletions out of the measurement.
  sync -f "$work"
  start holder --capacity 1TiB
  add=$(timed add "$@")
  start reader --bootstrap "${address[holder]}" --capacity 0
  wait_for_peers reader 1
  sync -f "$work"
  get=$(timed on reader get "$(<"$work/root")" -o "$work/out")
  printf '%-24s %9.2f %6s %9.2f %6s  %s\n' "$label" "$add" "$(ratio "$add" "$add_before")" "$get" \
    "$(ratio "$get" "$get_before")" "$(peaks holder reader)"
  add_before=$add
  get_before=$get
  diff -r "$work/input" "$work/out" >/dev/null || fail "the fetched data differs"
  stop reader holder
  rm -rf "$work/out" "$work/input"
}

# sizes TOTAL: prints 1/8, 1/4, 1/2 and all of TOTAL, one per line
sizes() {
  [ "$1" = 0 ] || printf '%s\n' $(($1 / 8)) $(($1 / 4)) $(($1 / 2)) "$1"
}
add_before=0 get_before=0
for mib in $(sizes $((gib * 1024))); do
  "$reference" make-file "$work/input" $((mib * 1024 * 1024))
  measure "$mib MiB in a file"
done
add_before=0 get_before=0
for count in $(sizes "$files"); do
  "$reference" make-tree "$work/input" "$count"
  measure "$count files"
done
add_before=0 get_before=0
for count in $(sizes "$chunks"); do
  "$reference" make-file "$work/input" $((count * 1024))
  measure "$count chunks" --chunker size-1KiB
done
