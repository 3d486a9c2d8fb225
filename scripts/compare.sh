#!/usr/bin/env bash
# Compares p2p-node with other tools on the same transfers, disk to disk on loopback.
#
#   scripts/compare.sh [-s SIZE_MIB] [-f FILES] [-r ROUNDS]
#
# SIZE_MIB is the size of the incompressible file (1024), FILES the number of small files (5000), ROUNDS the number of
# runs per tool (5). Uses the tools found in PATH: rsync (without cipher or checksum), sendme and ipfs (Kubo). Prints a
# table of medians, with minimum and maximum in brackets. Times include syncing the received data to disk. Needs bash 5,
# coreutils, diffutils, gawk or mawk, and Linux's /proc.
set -euo pipefail

size_mib=1024 files=5000 rounds=5
while getopts 's:f:r:h' option; do
  case "$option" in
    s) size_mib=$OPTARG ;;
    f) files=$OPTARG ;;
    r) rounds=$OPTARG ;;
    *) sed -n '2,9p' "$0" | cut -c3-; exit 2 ;;
  esac
done

cd "$(dirname "${BASH_SOURCE[0]}")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# This program only generates the input, so a debug build is enough.
reference=${P2P_REFERENCE-}
if [[ -z $reference ]]; then
  cargo build --locked -q -p p2p-tests --bin bench-reference
  reference=$target/debug/bench-reference
fi
node=${P2P_NODE-}
if [[ -z $node ]]; then
  cargo build --release --locked -q -p p2p-node
  node=$target/release/p2p-node
fi

work=$(mktemp -d "${TMPDIR:-/tmp}/p2p-compare.XXXXXX")
declare -A pids=()
cleanup() {
  for pid in "${pids[@]}"; do kill -9 "$pid" 2>/dev/null || true; done
  wait 2>/dev/null || true
  rm -rf "$work"
}
trap cleanup EXIT
trap 'exit 1' INT TERM
fail() { echo "compare: $*" >&2; exit 1; }

# background NAME COMMAND...: starts COMMAND with its output in $work/NAME.out
background() {
  local name=$1
  shift
  : >"$work/$name.out"
  "$@" >"$work/$name.out" 2>"$work/$name.err" </dev/null &
  pids[$name]=$!
}
# wait_for_line NAME PATTERN: waits for a matching line of output and prints it
wait_for_line() {
  local line
  for _ in $(seq 1200); do
    line=$(cat "$work/$1.out" "$work/$1.err" | grep -m 1 -e "$2" || true)
    [[ -n $line ]] && { printf '%s' "$line"; return; }
    kill -0 "${pids[$1]}" 2>/dev/null || break
    sleep 0.05
  done
  fail "$1 did not print $2: $(tail -n 3 "$work/$1.err")"
}
stop() {
  local name
  for name in "$@"; do
    kill "${pids[$name]}" 2>/dev/null || true
    wait "${pids[$name]}" 2>/dev/null || true
    unset "pids[$name]"
  done
}
# cpu_seconds NAME...: prints the total CPU time of these processes and their finished children
cpu_seconds() {
  local name ticks=0 stat fields
  for name in "$@"; do
    stat=$(<"/proc/${pids[$name]}/stat")
    read -ra fields <<<"${stat##*) }"
    ticks=$((ticks + fields[11] + fields[12] + fields[13] + fields[14]))
  done
  awk -v t="$ticks" -v h="$(getconf CLK_TCK)" 'BEGIN { printf "%.2f", t / h }'
}
# peak_mib PID: prints the peak resident memory, or nothing if the process has exited
peak_mib() {
  local key value rest
  while read -r key value rest; do
    [[ $key == VmHWM: ]] && echo $((value / 1024))
  done 2>/dev/null <"/proc/$1/status" || true
}
# timed COMMAND...: sets $wall and $cpu in seconds, and $peak in MiB
timed() {
  local TIMEFORMAT='%R %U %S'
  {
    time {
      "$@" >"$work/timed.out" 2>"$work/timed.err" </dev/null &
      pids[timed]=$!
      while peak_mib "${pids[timed]}"; do sleep 0.05; done >"$work/timed.peak" 2>/dev/null &
      pids[watcher]=$!
      wait "${pids[timed]}" || fail "$* failed: $(tail -n 3 "$work/timed.err")"
    }
  } 2>"$work/timed.time"
  unset 'pids[timed]'
  stop watcher
  read -r wall cpu <<<"$(tail -n 1 "$work/timed.time" | awk '{ print $1, $2 + $3 }')"
  peak=$(sort -n "$work/timed.peak" | tail -n 1)
}

# Each tool has TOOL_version, TOOL_add PATH (timed; makes PATH available), TOOL_get OUT (timed) and TOOL_stop. Its
# daemons are named `holder` and `reader`.

p2p_version() { "$node" --version; }
p2p_add() {
  local code line name
  code=$("$node" network create --data-dir "$work/holder" 2>/dev/null | head -n 1)
  for name in holder reader; do
    local options=(--listen /ip4/127.0.0.1/tcp/0 --no-mdns -q)
    [[ $name = reader ]] && options+=(--capacity 0 --bootstrap "${line%%,*}")
    P2P_NODE_JOIN=$code background "$name" "$node" daemon --data-dir "$work/$name" "${options[@]}"
    line=$(wait_for_line "$name" '^ready')
    line=${line##*listen=}
  done
  until "$node" --data-dir "$work/reader" status --json | grep -q '"known_peers":1'; do sleep 0.05; done
  timed "$node" --data-dir "$work/holder" add --replicas 1 "$1"
  root=$(<"$work/timed.out")
}
p2p_get() { timed "$node" --data-dir "$work/reader" get "$root" -o "$1"; }
p2p_stop() { stop holder reader; }

sendme_version() { sendme --version; }
sendme_add() {
  local began=$EPOCHREALTIME
  mkdir -p "$work/holder" "$work/reader"
  background holder env -C "$work/holder" sendme send --relay disabled --ticket-type addresses "$1"
  ticket=$(wait_for_line holder 'sendme receive')
  ticket=${ticket##* }
  wall=$(awk -v a="$began" -v b="$EPOCHREALTIME" 'BEGIN { print b - a }')
}
sendme_get() {
  # sendme writes to the working directory, under the original name.
  timed env -C "$work/reader" bash -c 'sendme receive --relay disabled "$1" && sync -f .' - "$ticket"
  mv "$work/reader/$(basename "$path")" "$1"
}
sendme_stop() { stop holder; }

ipfs_version() { ipfs --version; }
ipfs_add() {
  local name
  for name in holder reader; do
    IPFS_PATH=$work/$name ipfs init --profile test >/dev/null 2>&1
    IPFS_PATH=$work/$name background "$name" ipfs daemon
    wait_for_line "$name" 'Daemon is ready' >/dev/null
  done
  IPFS_PATH=$work/reader ipfs swarm connect "$(IPFS_PATH=$work/holder ipfs id -f '<addrs>' | head -n 1)" >/dev/null
  IPFS_PATH=$work/holder timed ipfs add -Q -r --raw-leaves --chunker size-1048576 "$1"
  root=$(<"$work/timed.out")
}
ipfs_get() { IPFS_PATH=$work/reader timed bash -c 'ipfs get -o "$2" "$1" && sync -f "$2"' - "$root" "$1"; }
ipfs_stop() { stop holder reader; }

rsync_version() { rsync --version | head -n 1 | awk '{ print $1, $3 }'; }
rsync_add() {
  # rsync serves files in place, so this only starts its daemon on a free port.
  mkdir -p "$work/holder"
  for _ in $(seq 20); do
    port=$((20000 + RANDOM % 30000))
    # Without uid and gid, a daemon started by root reads as `nobody`, which has no access.
    printf 'use chroot = no\nuid = %s\ngid = %s\n[all]\npath = %s\n' "$(id -u)" "$(id -g)" "$work" >"$work/holder/conf"
    background holder rsync --daemon --no-detach --address 127.0.0.1 --port "$port" --config "$work/holder/conf" \
      --log-file "$work/holder/log"
    for _ in $(seq 40); do
      rsync "rsync://127.0.0.1:$port/" 2>/dev/null | grep -q '^all' && { wall=; return; }
      sleep 0.05
    done
    stop holder
  done
  fail "the rsync daemon did not start"
}
rsync_get() {
  local from=$path
  [[ -d $path ]] && from=$path/
  timed bash -c 'rsync -a --whole-file --checksum-choice=none "$1" "$2" && sync -f "$2"' - \
    "rsync://127.0.0.1:$port/all/${from#"$work/"}" "$1"
}
rsync_stop() { stop holder; }

record() { [[ -z $3 ]] || echo "$1 $2 $3" >>"$work/data"; }

# measure TOOL INPUT: adds and gets $work/INPUT once
measure() {
  local tool=$1 input=$2 before after name daemons=()
  path=$work/$input
  # The copy warms memory, because fresh pages from a virtual machine's host are slow. The sync keeps earlier deletions
  # out of the measurement.
  cp -r "$path" "$work/warm" && rm -rf "$work/warm" && sync -f "$work"
  "${tool}_add" "$path"
  record "$tool" "add_$input" "$wall"
  for name in holder reader; do [[ -n ${pids[$name]-} ]] && daemons+=("$name"); done
  before=$(cpu_seconds "${daemons[@]}")
  "${tool}_get" "$work/out"
  after=$(cpu_seconds "${daemons[@]}")
  record "$tool" "get_$input" "$wall"
  record "$tool" "cpu_$input" "$(awk -v a="$before" -v b="$after" -v c="$cpu" 'BEGIN { print b - a + c }')"
  for name in "${daemons[@]}"; do peak=$((peak + $(peak_mib "${pids[$name]}"))); done
  record "$tool" "peak_$input" "$peak"
  "${tool}_stop"
  diff -r "$path" "$work/out" >/dev/null || fail "the data fetched by $tool differs"
  rm -rf "$work/out" "$work/holder" "$work/reader"
}

tools=(p2p)
for tool in rsync sendme ipfs; do
  if command -v "$tool" >/dev/null; then tools+=("$tool"); else echo "$tool is not installed, skipping it" >&2; fi
done
echo "generating $size_mib MiB in one file and $files small files…" >&2
"$reference" make-file "$work/file" $((size_mib * 1024 * 1024))
"$reference" make-tree "$work/tree" "$files"
for round in $(seq "$rounds"); do
  for input in file tree; do
    for tool in "${tools[@]}"; do
      echo "round $round of $rounds: $tool, $input" >&2
      measure "$tool" "$input"
    done
  done
done

# cell TOOL METRIC [FACTOR]: median (min–max)
cell() {
  awk -v t="$1" -v m="$2" -v f="${3:-1}" '$1 == t && $2 == m { print $3 * f }' "$work/data" | sort -g | awk '
    function short(x) { return x >= 100 ? sprintf("%.0f", x) : sprintf("%.2f", x) }
    { v[NR] = $1 }
    END { if (NR) printf "%s (%s–%s)", short(v[int((NR + 1) / 2)]), short(v[1]), short(v[NR]); else printf "–" }'
}
ratio() {
  awk -v a="$(cell p2p "$2")" -v b="$(cell "$1" "$2")" 'BEGIN { if (b + 0) printf "%.2f", a / b; else printf "–" }'
}
echo "$size_mib MiB in one file, $files small files; $(nproc) cores, medians of $rounds (min–max)"
echo
echo "| | add, s | get, s | p2p-node's get / this | get CPU, s/GiB | get memory, MiB | small files: add, s | get, s |"
echo "| --- | --- | --- | --- | --- | --- | --- | --- |"
for tool in "${tools[@]}"; do
  echo "| $("${tool}_version") | $(cell "$tool" add_file) | $(cell "$tool" get_file) | $(ratio "$tool" get_file)" \
    "| $(cell "$tool" cpu_file "$(awk -v s="$size_mib" 'BEGIN { print 1024 / s }')") | $(cell "$tool" peak_file)" \
    "| $(cell "$tool" add_tree) | $(cell "$tool" get_tree) |"
done
