#!/usr/bin/env bash
# Measures synced folders, restic and WebDAV on three nodes with three copies.
#
#   scripts/writers.sh [-d DIVISOR] [sync] [restic] [webdav] [whole]
#
#   sync    a million small files: the time and traffic from a save to three copies, the cost at rest, and an add
#   restic  backup and restore of 5 GB, beside rest-server
#   webdav  2,000 small files and one of 1 GiB, in and out, beside `rclone serve webdav`
#   whole   10,000 files from 0 bytes to 5 GB through rclone, compared after they are read on another node
#
# Without a part, all run. DIVISOR makes every input that many times smaller. Needs bash, awk, coreutils, ss, Linux's
# /proc, restic, rest-server, rclone and 35 GB of disk space.
set -euo pipefail

parts=(sync restic webdav whole)
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/figures.sh
machines=(a b c)
input=$work/input
export RESTIC_CACHE_DIR=$input/cache RESTIC_PASSWORD=benchmark RCLONE_CONFIG=/dev/null

# web NODE: prints the node's HTTP address
web() { on "$1" web 2>/dev/null | cut -d/ -f3; }
# files FOLDER COUNT BYTES
files() { mkdir -p "$1" && head -c $(($2 * $3)) /dev/urandom | split -d -a 4 -b "$3" - "$1/"; }
# serve COMMAND...: starts a server that prints its address, and sets $served to that
serve() {
  "$@" >"$work/served" 2>&1 &
  pids[server]=$!
  until served=$(grep -om1 '127\.0\.0\.1:[1-9][0-9]*' "$work/served"); do
    kill -0 "${pids[server]}" || fail "$1 did not start: $(cat "$work/served")"
    sleep 0.1
  done
}
# remote NAME URL [NODE]: defines an rclone remote
remote() {
  export "RCLONE_CONFIG_$1_TYPE=webdav" "RCLONE_CONFIG_$1_URL=$2" "RCLONE_CONFIG_$1_PACER_MIN_SLEEP=0.01ms"
  [ $# -lt 3 ] || export "RCLONE_CONFIG_$1_BEARER_TOKEN=$(on "$3" web --password)"
}
# calm COMMAND...: times a command once the work of earlier ones is over
calm() {
  sleep 3 && settle 1
  sync -f "$work"
  timed "$@"
}

part_sync() {
  local number folder began bytes ticks
  for ((number = 0; number < 10000 / divisor; number++)); do
    printf -v folder '%s/tree/%02d/%02d' "$input" $((number / 100)) $((number % 100))
    files "$folder" 100 100
  done
  row "first sync of $((1000000 / divisor)) files" "$(timed on a sync "$input/tree") s"
  for number in 1 2 3 4 5; do
    sleep 10 && settle 1
    began=$EPOCHREALTIME bytes=$(sent_bytes)
    echo "$began" >"$input/tree/00/00/saved"
    # A version is published after its chunks are on all three. Asking for it by name would cause traffic.
    until on a sync --json | grep -q "\"state\":\"in_step\".*\"version\":$((number + 1)),"; do sleep 0.1; done
    printf '%s ' "$(since "$began")"
    settle 1
    echo $((($(sent_bytes) - bytes + 999) / 1000))
  done >"$work/runs"
  on c cat tree/00/00/saved | cmp - "$input/tree/00/00/saved"
  row "from a save to three copies" "$(column 1) s" "12 s"
  row "sent by all machines" "$(column 2) KB" "400 KB"
  ticks=$(cpu_ms a)
  sleep 60
  row "at rest for a minute, between scans" "$(awk "BEGIN { printf \"%.2f\", ($(cpu_ms a) - $ticks) / 600 }") % of a core" "1 %"
  row "memory" "$(memory a VmRSS) MiB" "250 MiB"
  ticks=$(cpu_ms a)
  row "a whole scan; 200 times as long passes until the next" "$(timed on a sync "$input/tree") s, $(($(cpu_ms a) - ticks)) ms of CPU"
  row "memory after it" "$(memory a VmRSS) MiB" "250 MiB"
  on a sync --stop "$input/tree" >/dev/null 2>&1
  for number in first second; do
    echo "$number" >"$input/tree/00/00/saved"
    settle 1
    bytes=$(sent_bytes)
    began=$(timed on a add --name tree "$input/tree")
    settle 1
    row "the $number add after the sync, one file changed" "$began s, $((($(sent_bytes) - bytes + 999) / 1000)) KB"
  done
}

part_restic() {
  local repository times=()
  files "$input/files" $((500 / divisor)) 10000000
  serve rest-server --no-auth --listen 127.0.0.1:0 --path "$input/served"
  for repository in "rest:http://restic:$(on a web --password restic)@$(web a)/restic/backup" "rest:http://$served/backup"; do
    restic -q -r "$repository" init >/dev/null
    times+=("$(calm restic -r "$repository" backup "$input/files")")
    times+=("$(calm restic -r "$repository" restore latest --target "$input/restored")")
    diff -r "$input/files" "$input/restored$input/files"
    rm -rf "$input/restored"
  done
  row "restic backup of $((5000 / divisor)) MB / rest-server" "$(ratio "${times[0]}" "${times[2]}")" 2.0
  row "restic restore / rest-server" "$(ratio "${times[1]}" "${times[3]}")" 1.3
}

part_webdav() {
  local kind run side
  mkdir -p "$input/served"
  serve rclone serve webdav --addr 127.0.0.1:0 "$input/served"
  remote OURS "http://$(web a)/dav/" a
  remote THEIRS "http://$served/"
  for kind in small large; do
    for run in 1 2 3; do
      if [ $kind = small ]; then files "$input/files" $((2000 / divisor)) 4096; else files "$input/files" 1 $((2 ** 30 / divisor)); fi
      for side in ours theirs; do
        printf '%s ' "$(calm rclone copy "$input/files" "$side:$kind$run")"
        settle 3
        # Both servers read from the page cache.
        rclone cat --discard "$side:$kind$run"
        printf '%s ' "$(timed rclone copy "$side:$kind$run" "$input/copy")"
        diff -r "$input/files" "$input/copy"
        rm -rf "$input/copy"
      done
      rm -rf "$input/files" "$input/served/$kind$run"
      echo
    done >"$work/runs"
    row "$kind files in / rclone serve" "$(ratio "$(column 1)" "$(column 3)")" "$([ $kind = small ] && echo 2.0 || echo 1.5)"
    row "$kind files out / rclone serve" "$(ratio "$(column 2)" "$(column 4)")" 1.5
  done
}

part_whole() {
  local size
  for size in 1 100 4096 65536 262145; do files "$input/files/$size" $((2000 / divisor)) "$size"; done
  files "$input/files/film" 1 $((5000000000 / divisor))
  : >"$input/files/empty"
  remote WRITER "http://$(web a)/dav/" a
  remote READER "http://$(web c)/dav/" c
  row "$(find "$input/files" -type f | wc -l) files in" "$(timed rclone copy "$input/files" writer:files) s"
  row "out of another machine" "$(calm rclone copy reader:files "$input/copy") s"
  diff -r "$input/files" "$input/copy" && row "compared" identical
}

for part in "${parts[@]}"; do
  found_network
  "part_$part"
  stop "${!pids[@]}"
  rm -rf "$input"
done
