# shellcheck shell=bash disable=SC2154
# Helpers that start, run commands on, kill and wait for the three machines. Part of end-to-end.sh.
#
# Each machine has a directory named after it, which contains `data`, `log` and its user's files. All paths are
# relative, so that a Windows program can use them unchanged.

# The timeout of `wait_for`, in seconds. It is long, because an emulated machine on a busy host is slow.
patience=${STORY_PATIENCE:-180}

ok() { echo "ok: $* ($SECONDS s)"; }

fail() {
    echo "end-to-end: failed: $*" >&2
    exit 1
}

enter_scratch_directory() {
    local tool
    for tool in curl git restic "$host"; do command -v "$tool" >/dev/null || fail "$tool is missing"; done
    work=$(mktemp -d "${TMPDIR:-/tmp}/story.XXXXXX")
    cd "$work" || exit
    trap clean_up EXIT
    trap 'exit 1' INT TERM HUP
    trap '((BASH_SUBSHELL > 0)) || fail "exit code $? in ${FUNCNAME[*]-}, line $LINENO: $BASH_COMMAND"' ERR
    mkdir guest desk nas
    # shellcheck disable=SC2086
    unset ${!P2P_NODE_*} ${!GIT_*} ${!RESTIC_*}
    # Git Bash would otherwise treat arguments such as /ip4/… and /c as paths, and rewrite them.
    export MSYS2_ARG_CONV_EXCL='*'
    export no_proxy=127.0.0.1
}

clean_up() {
    local code=$? machine
    trap - EXIT ERR
    set +e
    touch release
    for machine in nas desk guest; do
        if ((code != 0)) && [[ -e $machine/log ]]; then
            echo "--- $machine"
            grep -v DEBUG "$machine/log" | tail -n 20
            on "$machine" sync
        fi >&2
        [[ -e $machine/pid ]] && kill_daemon "$machine"
    done
    [[ -e service-installed ]] && on guest service uninstall
    wait
    cd /
    if $keep; then echo "The files are in $work"; else rm -rf "$work"; fi
    exit "$code"
}

# Replaces this shell with a program for the guest's platform, started through the runner if there is one. The `+`
# expansion is for bash 3.2, which treats an empty array as unset.
exec_as_guest() { exec ${runner[@]+"${runner[@]}"} "$@"; }

exec_on() {
    [[ $1 == guest ]] && exec_as_guest "$guest" --data-dir guest/data "${@:2}"
    exec "$host" --data-dir "$1/data" "${@:2}"
}

# on MACHINE ARGUMENT...: runs a command of p2p-node.
on() { (exec_on "$@") </dev/null; }

# Shows a command's output only if it fails.
quietly() {
    "$@" >output 2>&1 || fail "$*: exit code $?: $(cat output)"
}

# wait_for DESCRIPTION COMMAND...
wait_for() {
    local deadline=$((SECONDS + patience))
    until "${@:2}" >output 2>&1; do
        ((SECONDS < deadline)) || fail "waited $patience s for $1: $(head -n 20 output)"
        sleep "${pause:-0.2}"
    done
}

# prints TEXT COMMAND...: succeeds if COMMAND succeeds and its output contains TEXT.
prints() {
    local output
    output=$("${@:2}") && [[ $output == *"$1"* ]] && return
    echo "no '$1' in: $output" >&2
    return 1
}

# has FILE TEXT
has() { [[ $(cat "$1") == "$2" ]]; }

# random_file PATH KIBIBYTES
random_file() { head -c $(($2 * 1024)) /dev/urandom >"$1"; }

is_ready_or_gone() { grep -q '"ready"' "$1/ready" || ! kill -0 "$(cat "$1/pid")"; }

# start_daemon MACHINE [OPTION...]
start_daemon() {
    : >"$1/ready"
    RUST_LOG=${RUST_LOG:-warn,p2p_node=info},p2p_node_net::transport=debug exec_on "$1" daemon --json --label "$1" \
        --listen /ip4/127.0.0.1/tcp/0 --listen /ip4/127.0.0.1/udp/0/quic-v1 --http 127.0.0.1:0 \
        --no-mdns --desktop-alerts=false "${@:2}" >"$1/ready" 2>>"$1/log" </dev/null &
    echo $! >"$1/pid"
    echo "$1" >>starts
    wait_for "$1 to start" is_ready_or_gone "$1"
    [[ -s $1/ready ]] || fail "$1 did not start"
}

kill_daemon() {
    local pid
    pid=$(cat "$1/pid")
    rm "$1/pid"
    # In Git Bash, the process id belongs to a shell that waits for the program, so the Windows process id is used.
    if [[ -e /proc/$pid/winpid ]]; then
        taskkill /F /PID "$(cat "/proc/$pid/winpid")" >/dev/null
    else
        kill -9 "$pid"
    fi
    wait "$pid" || true
} 2>/dev/null

# Prints the host and port of a machine's dashboard.
http_address() { sed 's,.*"http":"http://\([0-9.:]*\).*,\1,' "$1/ready"; }

join_network() {
    local machine preferred
    start_daemon nas
    on nas network code >join-code 2>>nas/log
    start_daemon desk --join-file join-code
    start_daemon guest --join-file join-code
    for machine in nas desk guest; do
        wait_for "$machine to find the others" prints '"known_peers":2' on "$machine" status --json
    done
    preferred=$(sed -n 's/.*preferred cipher on this processor: //p' guest/log)
    [[ $preferred == *"$cipher"* ]] || fail "the guest prefers the cipher '$preferred', not $cipher"
    ok "the guest joins two machines${preferred:+, and prefers $preferred}"
}

check_notices() {
    local notices starts
    notices=$(grep -c 'QUIC is not available' guest/log || true)
    starts=$(grep -c guest starts)
    ((notices <= starts)) || fail "$notices notices about QUIC in $starts starts"
    if grep panicked ./*/log; then fail "a daemon panicked"; fi
    ok "no panic, and $notices notices about QUIC in $starts starts"
}

stop_guest() {
    quietly on guest stop
    wait "$(cat guest/pid)"
    rm guest/pid
    ok "stop ends the daemon with exit code 0"
}
