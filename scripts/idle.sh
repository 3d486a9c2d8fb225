#!/usr/bin/env bash
# Measures the cost of an idle network, and the traffic that one node's restart causes.
#
# N daemons connect over TCP on the loopback of a private network namespace and stay idle. The kernel counts their CPU
# time and sent bytes, including headers and acknowledgements. Then one daemon is killed and restarted, and bytes are
# counted until the network is idle again.
#
# Needs Linux, unshare (util-linux), ip (iproute2), and root or user namespaces; skips if it cannot create a namespace.
# Cleans up on exit. Exit codes: 0 measured or skipped, 1 failed, 2 usage.

set -euo pipefail

usage() {
    cat <<'TEXT'
Usage: scripts/idle.sh [-n N] [--seconds S] [--settle S] [PROGRAM]

  -n N          number of daemons, 2 to 100 (default 50)
  --seconds S   idle time to measure (default 660, which covers ten-minute timers but not twelve-hour timers)
  --settle S    wait before measuring (default 90; the discovery rounds at 10 s, 1 minute and 5 minutes
                after the start cost 1, 1 and 0.05 MB per node)
  --restarts R  number of restarts to measure; the median is reported (default 3)
  PROGRAM       the daemon (default: p2p-node, built for release)
TEXT
}

count=50 seconds=660 settle=90 restarts=3 program=
while (($# > 0)); do
    case $1 in
    -n) count=${2-} && shift ;;
    --seconds) seconds=${2-} && shift ;;
    --settle) settle=${2-} && shift ;;
    --restarts) restarts=${2-} && shift ;;
    -h | --help) usage && exit 0 ;;
    -*) usage >&2 && exit 2 ;;
    *) program=$1 ;;
    esac
    # An option without its number has nothing left to shift.
    shift || true
done
check_number() {
    if ! [[ $2 =~ ^[0-9]{1,6}$ ]] || ((10#$2 < $3 || 10#$2 > $4)); then
        echo "idle: $1 takes a number from $3 to $4" >&2
        exit 2
    fi
}
check_number -n "$count" 2 100
check_number --seconds "$seconds" 1 100000
check_number --settle "$settle" 0 100000
check_number --restarts "$restarts" 0 100

root=$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.." && pwd)
if [[ -z $program ]]; then
    (cd -- "$root" && cargo build --release --locked -p p2p-node)
    target=${CARGO_TARGET_DIR:-target}
    program=$(cd -- "$root" && cd -- "$target/release" && pwd)/p2p-node
fi

# The script runs itself again in a namespace with no other traffic.
if [[ ${IDLE_INSIDE-} != yes ]]; then
    inside=(unshare --net)
    ((EUID == 0)) || inside=(unshare --map-root-user --net)
    if ! reason=$("${inside[@]}" ip link set lo up 2>&1); then
        echo "idle: skipped: cannot create a network namespace: $reason"
        exit 0
    fi
    export IDLE_INSIDE=yes
    exec "${inside[@]}" "$0" -n "$count" --seconds "$seconds" --settle "$settle" --restarts "$restarts" "$program"
fi
ip link set lo up

work=$(mktemp -d -- "${TMPDIR:-/tmp}/p2p-idle.XXXXXX")
pids=()
fail() {
    echo "idle: failed: $*" >&2
    exit 1
}
clean_up() {
    local code=$?
    trap - EXIT
    # The namespace disappears with the last of this script's daemons.
    for pid in "${pids[@]}"; do kill -9 "$pid" 2>/dev/null || true; done
    wait 2>/dev/null || true
    rm -rf -- "$work"
    exit "$code"
}
trap clean_up EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP

# The first daemon creates the private network. Without a founder, the daemons would search for one for ten minutes.
P2P_NODE_JOIN=$("$program" network create --data-dir "$work/node0" 2>/dev/null | head -n 1)
export P2P_NODE_JOIN

# start INDEX PORT [OPTION...]: starts a daemon and waits until it is ready.
start() {
    local index=$1 port=$2 tries
    shift 2
    : >"$work/ready$index"
    "$program" --data-dir "$work/node$index" daemon --listen "/ip4/127.0.0.1/tcp/$port" --no-mdns --capacity 1GiB "$@" \
        >"$work/ready$index" 2>>"$work/log$index" </dev/null &
    pids[index]=$!
    for ((tries = 0; tries < 1200; tries++)); do
        [[ -s $work/ready$index ]] && return
        kill -0 "${pids[index]}" 2>/dev/null || fail "daemon $index exited: $(tail -n 3 -- "$work/log$index")"
        sleep 0.05
    done
    fail "daemon $index did not become ready"
}
listen_address() {
    local line
    read -r line <"$work/ready$1"
    line=${line##*listen=}
    printf '%s' "${line%%,*}"
}
known_peers() {
    local status
    status=$("$program" --data-dir "$work/node$1" status --json) || return 1
    [[ $status =~ \"known_peers\":([0-9]+) ]] && printf '%s' "${BASH_REMATCH[1]}"
}
wait_for_peers() {
    local tries
    for ((tries = 0; tries < 1200; tries++)); do
        (($(known_peers "$1" || echo 0) >= count - 1)) && return
        sleep 0.1
    done
    fail "daemon $1 knows $(known_peers "$1") of $((count - 1)) others after two minutes"
}
# Prints the bytes of IP packets sent on loopback, without the 14-byte link headers. /proc/net belongs to this
# namespace, whereas /sys may still show the host's.
sent() { awk '$1 == "lo:" { print $10 - 14 * $11 }' /proc/net/dev; }
packets() { awk '$1 == "lo:" { print $11 }' /proc/net/dev; }
# CPU time of all daemons, in clock ticks.
ticks() {
    local pid stat fields all=0
    for pid in "${pids[@]}"; do
        stat=$(<"/proc/$pid/stat")
        read -ra fields <<<"${stat##*) }"
        all=$((all + fields[11] + fields[12]))
    done
    printf '%s' "$all"
}
# wait_for_idle BYTES: waits up to a minute until fewer than BYTES are sent in 3 s.
wait_for_idle() {
    local before now tries
    for ((tries = 0; tries < 20; tries++)); do
        before=$(sent)
        sleep 3
        now=$(sent)
        ((now - before < $1)) && return
    done
}

bootstrap=()
for ((index = 0; index < count; index++)); do
    start "$index" 0 "${bootstrap[@]}"
    if ((index == 0)); then bootstrap=(--bootstrap "$(listen_address 0)"); fi
done
for ((index = 0; index < count; index++)); do wait_for_peers "$index"; done
echo "idle: $count daemons know each other after $SECONDS s, $(sent) bytes" >&2
sleep "$settle"

bytes=$(sent) frames=$(packets) cpu=$(ticks) began=$EPOCHREALTIME
for ((second = 0; second < seconds; second += 30)); do
    before=$(sent)
    sleep $((seconds - second < 30 ? seconds - second : 30))
    [[ -n ${IDLE_TRACE-} ]] && echo "idle: $second s: $(($(sent) - before)) bytes" >&2
done
bytes=$(($(sent) - bytes)) frames=$(($(packets) - frames)) cpu=$(($(ticks) - cpu)) ended=$EPOCHREALTIME
awk -v b="$bytes" -v f="$frames" -v c="$cpu" -v n="$count" -v hz="$(getconf CLK_TCK)" \
    -v s0="${began/,/.}" -v s1="${ended/,/.}" 'BEGIN {
    s = s1 - s0
    printf "sent_bytes_per_node_day=%.0f\n", b / s * 86400 / n
    printf "packets_per_node_day=%.0f\n", f / s * 86400 / n
    printf "cpu_percent_per_node=%.3f\n", c / hz / s * 100 / n
}'

# Bytes that the idle network sends in 3 s. A restart is over once traffic falls to a small multiple of this.
idle_bytes=$((bytes * 3 / seconds))
costs=()
for ((round = 0; round < restarts; round++)); do
    index=$((1 + round % (count - 1)))
    port=$(listen_address "$index")
    port=${port##*/tcp/}
    wait_for_idle $((idle_bytes * 3 + 2000))
    began=$EPOCHREALTIME
    bytes=$(sent)
    kill -9 "${pids[index]}"
    wait "${pids[index]}" 2>/dev/null || true
    sleep 2
    start "$index" "${port%%/*}" "${bootstrap[@]}"
    wait_for_peers "$index"
    # Catch-up, identify pushes and the first discovery rounds happen within twelve seconds.
    sleep 15
    wait_for_idle $((idle_bytes * 3 + 2000))
    bytes=$(($(sent) - bytes))
    ended=$EPOCHREALTIME
    costs+=("$(awk -v b="$bytes" -v n="$count" -v r="$idle_bytes" -v s0="${began/,/.}" -v s1="${ended/,/.}" 'BEGIN {
        printf "%.0f %.0f %.0f\n", (b - r / 3 * (s1 - s0)) / (n - 1), b / (n - 1), s1 - s0 }')")
    echo "idle: restart of node $index: $(tail -n 1 <<<"${costs[-1]}") (net, gross bytes per neighbour; seconds)" >&2
done
if ((restarts > 0)); then
    printf '%s\n' "${costs[@]}" | sort -g | sed -n "$(((restarts + 1) / 2))p" | {
        read -r net gross _
        echo "restart_bytes_per_neighbour=$net"
        echo "restart_bytes_per_neighbour_with_rest=$gross"
    }
fi
