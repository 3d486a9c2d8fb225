# shellcheck shell=bash
# Functions that run daemons of one private network on loopback. Benchmarks source this file from the project root. The
# daemons and their directory $work are removed on exit.

# The program under test, and the program for inputs and baselines. Each is built unless its variable is set.
node=${P2P_NODE:-}
reference=${P2P_REFERENCE:-}
# A combined build would enable test-only features in the daemon.
[ -n "$reference" ] || cargo build --release --locked -q -p p2p-tests --bin bench-reference
[ -n "$node" ] || cargo build --release --locked -q -p p2p-node
target=${CARGO_TARGET_DIR:-target}/release
node=$(realpath "${node:-$target/p2p-node}")
reference=$(realpath "${reference:-$target/bench-reference}")

work=$(mktemp -d "${TMPDIR:-/tmp}/p2p-bench.XXXXXX")
declare -A pids=() address=()
cleanup() {
  for pid in "${pids[@]}"; do kill -9 "$pid" 2>/dev/null || true; done
  wait 2>/dev/null || true
  rm -rf "$work"
}
trap cleanup EXIT
trap 'exit 1' INT TERM

fail() { echo "$(basename "$0"): $*" >&2; exit 1; }
# since START: prints the seconds since START, an $EPOCHREALTIME
since() { awk -v a="$1" -v b="$EPOCHREALTIME" 'BEGIN { printf "%.3f", b - a }'; }
# timed COMMAND...: prints the wall time in seconds and discards the command's output
timed() {
  local began=$EPOCHREALTIME
  "$@" >/dev/null 2>"$work/err" || fail "$* failed: $(tail -n 3 "$work/err")"
  since "$began"
}
rate() { awk -v m="$1" -v s="$2" 'BEGIN { if (s > 0) printf "%.0f MiB/s", m / s; else printf "-" }'; }
# start NAME [OPTION...]: starts a daemon on loopback and sets ${address[NAME]} to its multiaddr
start() {
  local name=$1 line=""
  shift
  # The redirection below runs in the background, too late to hide the ready line of an earlier daemon of this name.
  : >"$work/$name.ready"
  "$node" daemon --data-dir "$work/$name" --listen /ip4/127.0.0.1/tcp/0 --no-mdns -q "$@" \
    >"$work/$name.ready" 2>"$work/$name.log" &
  pids[$name]=$!
  for _ in $(seq 600); do
    line=$(head -n 1 "$work/$name.ready" 2>/dev/null || true)
    [ -n "$line" ] && break
    kill -0 "${pids[$name]}" 2>/dev/null || fail "daemon $name exited: $(tail -n 3 "$work/$name.log")"
    sleep 0.05
  done
  [ -n "$line" ] || fail "daemon $name did not become ready"
  line=${line##*listen=}
  # shellcheck disable=SC2034  # for the scripts that source this
  address[$name]=${line%%,*}
}
# stop NAME...: kills daemons and removes their data directories
stop() {
  local name
  for name in "$@"; do
    kill -9 "${pids[$name]}" 2>/dev/null || true
    wait "${pids[$name]}" 2>/dev/null || true
    unset "pids[$name]"
    rm -rf "${work:?}/$name"
  done
}
# on NAME COMMAND...: runs a p2p-node command against a daemon
on() {
  local name=$1
  shift
  "$node" --data-dir "$work/$name" "$@"
}
# wait_for_peers NAME COUNT: waits until NAME knows COUNT storing peers
wait_for_peers() {
  local known
  for _ in $(seq 600); do
    known=$(on "$1" status --json | sed -n 's/.*"known_peers":\([0-9]*\).*/\1/p')
    [ "${known:-0}" -ge "$2" ] && return
    sleep 0.05
  done
  fail "daemon $1 did not find $2 peers"
}
memory() { awk -v f="$2:" '$1 == f { printf "%.0f", $2 / 1024 }' "/proc/${pids[$1]}/status"; }
peaks() {
  local name
  for name in "$@"; do printf '%s ' "$(memory "$name" VmHWM)"; done
}
# cpu_seconds NAME...: prints the total CPU time of these daemons
cpu_seconds() {
  local name ticks=0 stat fields
  for name in "$@"; do
    stat=$(<"/proc/${pids[$name]}/stat")
    read -ra fields <<<"${stat##*) }"
    ticks=$((ticks + fields[11] + fields[12]))
  done
  awk -v t="$ticks" -v h="$(getconf CLK_TCK)" 'BEGIN { printf "%.2f", t / h }'
}

# All daemons join one private network, as in normal use.
P2P_NODE_JOIN=$("$node" network create --data-dir "$work/founder" 2>/dev/null | head -n 1)
export P2P_NODE_JOIN
