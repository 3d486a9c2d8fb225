#!/usr/bin/env bash
# Measures adding a tree again, on five nodes with three copies, beside rsync and restic where they are installed.
#
#   scripts/again.sh [-d DIVISOR] [tree] [million] [versions]
#
#   tree      20,000 files, 1.65 GB: nothing changed, one small file changed, and a get onto the last one
#   million   a million small files: nothing changed, the other machines' work for one change, find, and add --into
#   versions  a hundred versions of 100,000 small files, with ten files changed in each
#
# Without a part, all three run. DIVISOR makes every tree that many times smaller. Figures are medians of five runs.
# Bytes are all that the daemons write to TCP. Needs bash, awk, coreutils, find, ss, Linux's /proc and 15 GB of disk.
set -euo pipefail

parts=(tree million versions)
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/figures.sh
machines=(a b c d e)
tree=$work/input/tree
export RESTIC_REPOSITORY=$work/input/restic RESTIC_CACHE_DIR=$work/input/cache RESTIC_PASSWORD=benchmark

# folder N: sets $folder to the path of the Nth folder
folder() { printf -v folder '%s/%02d/%02d' "$tree" $(($1 / 100)) $(($1 % 100)); }
# begin FOLDERS SMALL_FILES SMALL_BYTES LARGE_FILES: makes a tree with those files in each folder, and adds it
begin() {
  local number
  folders=$(($1 / divisor))
  for ((number = 0; number < folders; number++)); do
    folder "$number"
    mkdir -p "$folder"
    head -c $(($2 * $3)) /dev/urandom | split -d -a 2 -b "$3" - "$folder/small-"
    (($4 == 0)) || head -c $(($4 * 396000)) /dev/urandom | split -d -a 2 -b 396000 - "$folder/large-"
  done
  printf '\n%s files, %s\n' $((folders * ($2 + $4))) "$(du -s --si --apparent-size "$tree" | cut -f1)B"
  sync -f "$work"
  found_network
  first=$(timed add)
  row "first add" "$first s"
  settle 2
}
# Each add's duration is recorded, because a median would hide a slow one.
add() {
  local began=$EPOCHREALTIME
  on a add --name tree "$tree" && { since "$began" && echo; } >>"$work/input/adds"
}
# change FILES: appends to that many small files
change() {
  for _ in $(seq "$1"); do
    folder $((RANDOM % folders))
    echo "$EPOCHREALTIME" >>"$folder/small-$((10 + RANDOM % 70))"
  done
}
# Prints each thread of the other machines with its nanoseconds on a CPU. A process's own count has steps of 10 ms.
thread_times() {
  local name
  for name in "${machines[@]:1}"; do grep -sH . "/proc/${pids[$name]}"/task/*/schedstat || true; done
}
# measure COMMAND...: prints the seconds, the KB sent by all machines, and the CPU milliseconds of each but the first
measure() {
  local bytes seconds
  bytes=$(sent_bytes)
  thread_times >"$work/threads"
  seconds=$(timed "$@") || exit
  settle 0.5
  printf '%s %s ' "$seconds" $((($(sent_bytes) - bytes + 999) / 1000))
  thread_times | awk -F '[/: ]' 'NR == FNR { before[$5] = $7; next }
    !($3 in used) { order[++count] = $3 } { used[$3] += $7 - before[$5] }
    END { for (at = 1; at <= count; at++) printf "%.0f ", used[order[at]] / 1e6 }' "$work/threads" -
}
# Prints the median CPU milliseconds of each other machine.
cpu_medians() { for number in 3 4 5 6; do column "$number"; done; }
# Prints the least and the mean CPU milliseconds of the other machines. The mean includes periodic work, such as scans
# for expired chunks. A median would jump, because that work falls into up to half of the runs.
cpu_least_and_mean() {
  cut -d' ' -f3-6 "$work/runs" | tr ' ' '\n' | sort -g |
    awk 'NR == 1 { least = $1 } { sum += $1 } END { printf "%d, mean %.0f", least, sum / NR }'
}
# runs FILES COMMAND...: five times, changes that many files, measures an add, and times the command if it is installed
runs() {
  for _ in 1 2 3 4 5; do
    change "$1"
    measure add
    if has "$2"; then timed "${@:2}"; fi
    echo
  done >"$work/runs"
}
# time_row NAME PROGRAM [GOAL]
time_row() {
  if has "${2%% *}"; then
    row "$1: time / $2" "$(ratio "$(column 1)" "$(column 7)")" "${3-}"
  else
    row "$1: time (${2%% *} is not installed)" "$(column 1) s"
  fi
}
# Ten versions are kept, so that from then on each add also drops one.
fill_history() {
  for _ in $(seq 9); do change 1 && timed add >/dev/null; done
  settle 1
}

part_tree() {
  begin 200 80 4096 20
  if has restic; then restic -q init >/dev/null && restic -q backup "$tree"; fi
  if has rsync; then rsync -a "$tree/" "$work/input/copy"; fi
  sync -f "$work"
  runs 0 rsync -a "$tree/" "$work/input/copy"
  time_row "nothing changed" "rsync -a"
  runs 0 restic backup "$tree"
  time_row "nothing changed" restic 0.35
  row "nothing changed: sent by all machines" "$(column 2) KB" "20 KB"
  fill_history
  runs 1 restic backup "$tree"
  time_row "one small file changed" restic 0.5
  row "one small file changed: sent by all machines" "$(column 2) KB" "400 KB"
  mkdir "$work/input/got"
  measure on b get tree "$work/input/got" >"$work/runs"
  row "first get" "$(column 1) s, $(column 2) KB"
  for _ in 1 2 3 4 5; do
    change 1
    measure add >/dev/null
    measure on b get --merge tree "$work/input/got"
    echo
  done >"$work/runs"
  row "one small file changed: get --merge" "$(column 1) s, $(column 2) KB"
  diff -rq "$tree" "$work/input/got/tree" || fail "the tree that was got differs"
}

part_million() {
  begin 10000 100 100 0
  if has rsync; then rsync -a "$tree/" "$work/input/copy"; fi
  sync -f "$work"
  runs 0 rsync -a --dry-run "$tree/" "$work/input/copy"
  time_row "nothing changed" "rsync -a --dry-run" 1.5
  fill_history
  runs 1 true
  row "one file changed" "$(column 1) s, $(column 2) KB"
  cpu_medians >"$work/changed"
  # The others also work at rest, for as long as the add scans.
  runs 0 true
  row "one file changed: computing on the busiest other machine" "$(cpu_medians | paste "$work/changed" - |
    awk '{ print $1 - $2 " ms, and " $2 " at rest" }' | sort -g | tail -n 1)" "50 ms"
  first_and_repeated "add --into on another machine" add_into
  first_and_repeated "find on another machine" find_needle "0.1 s"
  [ "$(find_needle)" = tree/00/00/needle ] || fail "the file that was added is not found"
}
add_into() { echo "$EPOCHREALTIME" >"$work/input/needle" && on b add "$work/input/needle" --into tree/00/00; }
find_needle() { on c find needle; }
# first_and_repeated NAME COMMAND [GOAL]
first_and_repeated() {
  measure "$2" >"$work/runs"
  row "first $1" "$(column 1) s, $(column 2) KB"
  for _ in 1 2 3 4 5; do
    measure "$2"
    echo
  done >"$work/runs"
  row "repeated $1" "$(column 1) s, $(column 2) KB" "${3-}"
}

part_versions() {
  local last name format='%-8s %8s %8s %8s %20s %16s %16s %14s\n'
  # What a dropped version frees stays for the grace period, which must therefore pass during the run.
  local -x P2P_NODE_GC_GRACE=20s
  begin 1000 100 1000 0
  # shellcheck disable=SC2059  # the format is a constant
  line() { printf "$format" "$@"; }
  line versions seconds "/ find" "KB sent" "ms, another machine" "MiB memory, all" "MiB stored, all" "MiB disk, all"
  for last in $(seq 10 10 100); do
    for _ in $(seq $((last == 10 ? 9 : 10))); do
      change 10
      measure add
      # A walk over the tree is the same work each time, so it shows when the host slows down.
      timed find "$tree" -size 0
      echo
    done >"$work/runs"
    line "to $last" "$(column 1)" "$(awk '{ printf "%.1f\n", $1 / $7 }' "$work/runs" | median)" "$(column 2)" \
      "$(cpu_least_and_mean)" \
      "$(for name in "${machines[@]}"; do memory "$name" VmRSS && echo; done | awk '{ sum += $1 } END { print sum }')" \
      "$(for name in "${machines[@]}"; do on "$name" status --json | grep -o '"bytes":[0-9]*' | head -n 1; done |
        awk -F: '{ sum += $2 } END { printf "%.1f", sum / 2^20 }')" \
      "$(cd "$work" && du -smc "${machines[@]}" | tail -n 1 | cut -f1)"
  done
}

for part in "${parts[@]}"; do
  "part_$part"
  row "slowest add after the first" "$(tail -n +2 "$work/input/adds" | sort -g | tail -n 1) s"
  stop "${machines[@]}"
  rm -rf "$work/input"
done
