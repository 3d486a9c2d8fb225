#!/usr/bin/env bash
# Benchmarks the node on loopback against this machine's baselines.
#
#   scripts/bench.sh [-s SIZE_MIB] [-f FILES]
#
# SIZE_MIB is the size of the incompressible file (1024), FILES the number of small files (20000). Needs bash, awk,
# coreutils, Linux's /proc and eleven times SIZE_MIB of disk space. Figures vary between runs and machines, so compare
# only the ratios within one table.
set -euo pipefail

size_mib=1024
files=20000
while getopts 's:f:h' option; do
  case "$option" in
    s) size_mib=$OPTARG ;;
    f) files=$OPTARG ;;
    *) sed -n '2,8p' "$0" | cut -c3-; exit 2 ;;
  esac
done

cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/daemons.sh

slower() { awk -v a="$1" -v b="$2" 'BEGIN { print (a > b) ? a : b }'; }
# row NAME SECONDS RATE REFERENCE_NAME REFERENCE_SECONDS
row() {
  awk -v n="$1" -v s="$2" -v w="$3" -v rn="$4" -v rs="$5" 'BEGIN {
    ratio = (rn == "") ? "" : sprintf("%.2f x %s", s / rs, rn)
    printf "%-36s %9.3f s  %12s  %s\n", n, s, w, ratio }'
}
notes=()
note() { notes+=("$(printf '%-36s %s' "$1" "$2")"); }

per_gib() { awk -v a="$1" -v b="$2" -v m="$size_mib" 'BEGIN { printf "%.2f CPU s/GiB", (b - a) * 1024 / m }'; }

echo "generating $size_mib MiB in one file and $files small files…" >&2
"$reference" make-file "$work/file" $((size_mib * 1024 * 1024))
"$reference" make-tree "$work/tree" "$files"
tree_mib=$(du -sm --apparent-size "$work/tree" | cut -f1)
sync -f "$work"

printf '%-36s %11s  %12s  %s\n' "$(nproc) cores, $(uname -sm)" "wall" "rate" "time against its reference"
printf -- '-%.0s' {1..100}
echo

# warm TIMES: touches and frees TIMES the file's size in memory, so that all timed commands start alike. In a virtual
# machine, fresh pages from the host are slow: `cp` of 1 GiB takes 2.9 s instead of 0.5 s.
warm() {
  local times
  for times in $(seq "$1"); do cp "$work/file" "$work/warm.$times"; done
  rm -f "$work"/warm.*
}

# Disk and page cache speeds drift, so the baselines and `add --local` alternate, and medians of three are compared.
median() { printf '%s\n' "$@" | sort -g | sed -n 2p; }
copy_file() { cp "$work/file" "$work/copy" && sync "$work/copy"; }
hashes=() copies=() adds=()
for round in 1 2 3; do
  hashes+=("$("$reference" hash "$work/file")")
  warm 1
  copies+=("$(timed copy_file)")
  rm -f "$work/copy"
  start one
  [ "$round" = 1 ] && note "idle daemon" "$(memory one VmRSS) MiB resident"
  warm 1
  cpu=$(cpu_seconds one)
  adds+=("$(timed on one add --local "$work/file")")
  [ "$round" = 3 ] && note "add --local" "$(per_gib "$cpu" "$(cpu_seconds one)"), peak $(peaks one)MiB"
  stop one
done
hash_s=$(median "${hashes[@]}")
copy_s=$(median "${copies[@]}")
row "BLAKE3, 1 thread" "$hash_s" "$(rate "$size_mib" "$hash_s")" "" 0
row "copy + fsync" "$copy_s" "$(rate "$size_mib" "$copy_s")" "" 0
seconds=$(median "${adds[@]}")
row "add --local" "$seconds" "$(rate "$size_mib" "$seconds")" \
  "slower of hash and copy + fsync" "$(slower "$hash_s" "$copy_s")"

# children_cpu: sets $children_cpu_s to the CPU seconds of finished children. A subshell would see none.
children_cpu() {
  times >"$work/times"
  children_cpu_s=$(awk 'NR == 2 { split($1, own, /[ms]/); split($2, kernel, /[ms]/)
    print 60 * (own[1] + kernel[1]) + own[2] + kernel[2] }' "$work/times")
}
# raw_stream tcp|tls: sends the file's size over a bare stream between two processes. Sets $stream_seconds, and
# $stream_cpu for both processes.
raw_stream() {
  local before
  children_cpu
  before=$children_cpu_s
  : >"$work/stream.address"
  "$reference" serve "$1" $((size_mib * 1024 * 1024)) >"$work/stream.address" 2>/dev/null &
  pids[stream]=$!
  for _ in $(seq 200); do
    [ -s "$work/stream.address" ] && break
    sleep 0.05
  done
  stream_seconds=$("$reference" receive "$1" "$(<"$work/stream.address")")
  wait "${pids[stream]}" 2>/dev/null || true
  unset "pids[stream]"
  children_cpu
  stream_cpu=$(per_gib "$before" "$children_cpu_s")
}

# One holder with every chunk, and a reader that joins later and stores nothing.
start holder
cid=$(on holder add --replicas 1 "$work/file" 2>/dev/null)
start reader --bootstrap "${address[holder]}" --capacity 0
wait_for_peers reader 1
plain=() streams=() gets=() cats=()
for round in 1 2 3; do
  raw_stream tcp
  plain+=("$stream_seconds")
  raw_stream tls
  streams+=("$stream_seconds")
  [ "$round" = 3 ] && note "TLS stream" "$stream_cpu in both"
  cats+=("$(timed on reader cat "$cid")")
  warm 1
  cpu=$(cpu_seconds holder reader)
  gets+=("$(timed on reader get "$cid" -o "$work/out")")
  [ "$round" = 3 ] && note "get from one holder" \
    "$(per_gib "$cpu" "$(cpu_seconds holder reader)") in both, peaks of holder and reader $(peaks holder reader)MiB"
  cmp -s "$work/file" "$work/out" || fail "the fetched data differs"
  rm -f "$work/out"
done
plain_s=$(median "${plain[@]}")
stream_s=$(median "${streams[@]}")
wire_reference=$(slower "$stream_s" "$copy_s")
row "TCP stream" "$plain_s" "$(rate "$size_mib" "$plain_s")" "" 0
row "TLS stream" "$stream_s" "$(rate "$size_mib" "$stream_s")" "TCP stream" "$plain_s"
seconds=$(median "${cats[@]}")
row "cat from one holder" "$seconds" "$(rate "$size_mib" "$seconds")" "TLS stream" "$stream_s"
seconds=$(median "${gets[@]}")
row "get from one holder" "$seconds" "$(rate "$size_mib" "$seconds")" \
  "slower of TLS stream and copy + fsync" "$wire_reference"
stop reader holder

# Three holders with every chunk, and a reader that stores nothing.
start h1
start h2 --bootstrap "${address[h1]}"
start h3 --bootstrap "${address[h1]}"
for name in h1 h2 h3; do wait_for_peers "$name" 2; done
cid=$(on h1 add "$work/file" 2>/dev/null)
start reader --bootstrap "${address[h1]}" --capacity 0
wait_for_peers reader 3
warm 1
cpu=$(cpu_seconds h1 h2 h3 reader)
seconds=$(timed on reader get "$cid" -o "$work/out")
row "get from three holders" "$seconds" "$(rate "$size_mib" "$seconds")" \
  "slower of TLS stream and copy + fsync" "$wire_reference"
note "get from three holders" \
  "$(per_gib "$cpu" "$(cpu_seconds h1 h2 h3 reader)") in all four, peak of the reader $(peaks reader)MiB"
cmp -s "$work/file" "$work/out" || fail "the fetched data differs"
rm -f "$work/out"
stop reader h1 h2 h3

# Three copies among five peers on one disk. The baseline writes the file three times, both before and after the add,
# because a disk slows down under sustained writes. Its files stay until the end, because freeing their memory would
# slow the next measurement (see `warm`).
copy_thrice() {
  local copy
  for copy in 1 2 3; do cp "$work/file" "$work/$1.$copy" && sync "$work/$1.$copy" || return; done
}
peers=(p1 p2 p3 p4 p5)
start p1
for name in p2 p3 p4 p5; do start "$name" --bootstrap "${address[p1]}"; done
for name in "${peers[@]}"; do wait_for_peers "$name" 4; done
before=$(timed copy_thrice before)
cpu=$(cpu_seconds "${peers[@]}")
seconds=$(timed on p1 add "$work/file")
note "add, k = 3 among five peers" \
  "$(per_gib "$cpu" "$(cpu_seconds "${peers[@]}")") in all five, peaks $(peaks "${peers[@]}")MiB"
after=$(timed copy_thrice after)
thrice_s=$(awk -v a="$before" -v b="$after" 'BEGIN { print (a + b) / 2 }')
row "three copies, each with fsync" "$thrice_s" "" "" 0
row "add, k = 3 among five peers" "$seconds" "$(rate "$size_mib" "$seconds")" \
  "three copies, each with fsync" "$thrice_s"
rm -f "$work"/before.* "$work"/after.*
stop "${peers[@]}"

# Many small files.
copy_tree() { cp -r "$work/tree" "$work/copy" && sync -f "$work/copy"; }
tree_copies=() tree_adds=()
for round in 1 2 3; do
  # The sync keeps earlier deletions out of the measurement.
  sync -f "$work"
  tree_copies+=("$(timed copy_tree)")
  rm -rf "$work/copy"
  start one
  tree_adds+=("$(timed on one add --local "$work/tree")")
  [ "$round" = 3 ] || stop one
done
tree_copy_s=$(median "${tree_copies[@]}")
row "tree of $files: cp -r + sync" "$tree_copy_s" "$(rate "$tree_mib" "$tree_copy_s")" "" 0
seconds=$(median "${tree_adds[@]}")
row "tree: add --local" "$seconds" "$(rate "$tree_mib" "$seconds")" "cp -r + sync" "$tree_copy_s"
cid=$(on one add --local "$work/tree" 2>/dev/null)
start reader --bootstrap "${address[one]}" --capacity 0
wait_for_peers reader 1
seconds=$(timed on reader get "$cid" -o "$work/out")
row "tree: get from one holder" "$seconds" "$(rate "$tree_mib" "$seconds")" "cp -r + sync" "$tree_copy_s"
note "tree" "peaks of the adder and of the reader $(peaks one reader)MiB"
diff -r "$work/tree" "$work/out" >/dev/null || fail "the fetched tree differs"

# Placement: the seven nearest of a thousand peers, for each of 100,000 chunks.
read -r all_s nearest_s < <("$reference" rank 1000 100000)
row "place 100000 chunks, scan all 1000" "$all_s" "" "" 0
row "place 100000 chunks among 1000 peers" "$nearest_s" "" "a scan of all peers" "$all_s"

printf '\n'
printf '%s\n' "${notes[@]}"
