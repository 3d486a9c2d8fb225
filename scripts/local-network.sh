#!/usr/bin/env bash
# Runs a network on this machine and shows that files survive the loss of the node that added them.
#
# Starts N daemons, adds a folder on one, kills that daemon and deletes its data, then gets the folder from another
# daemon and compares it byte for byte.
#
# Needs bash, coreutils, diffutils and Rust. Cleans up unless --keep is given.
# Exit codes: 0 passed, 1 failed (the last line gives the reason), 2 usage.

set -euo pipefail

usage() {
    cat <<'TEXT'
Usage: scripts/local-network.sh [-n N] [--keep] [--release] [PATH]

Builds p2p-node, starts N daemons on loopback and adds PATH on one. Then kills that daemon, deletes its data,
gets PATH from another daemon, and compares.

  -n N        number of daemons, 2 to 50 (default 5)
  --keep      leave the network running afterwards, and print how to use and stop it
  --release   build the optimised program (default: the build that `cargo test --workspace` uses too)
  PATH        a file or directory (default: a part of the Rust toolchain, over 100 MB)

Set P2P_NODE to the absolute path of an existing program to skip the build.
TEXT
}

count=5
keep=false
release=false
source=
while (($# > 0)); do
    case $1 in
    -n)
        count=${2-}
        shift
        ;;
    -n*) count=${1#-n} ;;
    --keep) keep=true ;;
    --release) release=true ;;
    -h | --help)
        usage
        exit 0
        ;;
    --)
        shift
        break
        ;;
    -*)
        usage >&2
        exit 2
        ;;
    *)
        if [[ -n $source ]]; then
            usage >&2
            exit 2
        fi
        source=$1
        ;;
    esac
    # `-n` without a number has nothing left to shift.
    shift || true
done
source=${source:-${1-}}
if ! [[ $count =~ ^[0-9]+$ ]] || ((10#$count < 2 || 10#$count > 50)); then
    echo "local-network: -n takes a number from 2 to 50" >&2
    exit 2
fi
count=$((10#$count))
if [[ -n $source && ! -e $source && ! -L $source ]]; then
    echo "local-network: $source does not exist" >&2
    exit 2
fi

root=$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.." && pwd)
base=
pids=()

say() { printf '%s\n' "$*"; }

fail() {
    say "local-network: failed: $*" >&2
    exit 1
}

# Stops all daemons and removes their data, unless --keep is given.
clean_up() {
    local code=$? pid
    trap - EXIT
    if $keep && ((${#pids[@]} > 0)); then
        print_instructions
        exit "$code"
    fi
    for pid in "${pids[@]}"; do kill "$pid" 2>/dev/null || true; done
    # Daemons get ten seconds to stop before they are killed.
    local tries=0
    for pid in "${pids[@]}"; do
        while kill -0 "$pid" 2>/dev/null; do
            if ((tries++ > 110)); then kill -9 "$pid" 2>/dev/null || true; fi
            sleep 0.1
        done
    done
    if [[ -n $base ]]; then rm -rf -- "$base"; fi
    exit "$code"
}
trap clean_up EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP

print_instructions() {
    local index
    say
    say "The network is still running. Use it with"
    for index in "${!pids[@]}"; do say "  $program --data-dir $base/node$index status"; done
    say "add another peer with"
    say "  $program --data-dir DIR daemon --join CODE      (\`network code\` on any node prints CODE)"
    say "and stop it with"
    say "  kill ${pids[*]}; rm -rf $base"
}

# Prints the seconds since an $EPOCHREALTIME, to one decimal place.
since() {
    local now=${EPOCHREALTIME/[.,]/} then=${1/[.,]/}
    local tenths=$(((now - then) / 100000))
    printf '%d.%d' $((tenths / 10)) $((tenths % 10))
}

# field LINE NAME: prints a numeric field of a JSON line.
field() {
    [[ $1 =~ \"$2\":([0-9]+) ]] && printf '%s' "${BASH_REMATCH[1]}"
}

human() { numfmt --to=iec-i --suffix=B --format=%.1f -- "$1"; }

node() {
    local index=$1
    shift
    "$program" --data-dir "$base/node$index" "$@"
}

# wait_for DESCRIPTION COMMAND...: retries COMMAND every 0.1 s for a minute.
wait_for() {
    local what=$1 tries
    shift
    for ((tries = 0; tries < 600; tries++)); do
        if "$@"; then return 0; fi
        sleep 0.1
    done
    fail "timed out after a minute waiting for $what"
}

is_ready() {
    kill -0 "${pids[$1]}" 2>/dev/null || fail "node $1 exited unexpectedly: $(tail -n 3 -- "$base/node$1.log")"
    grep -qs '^ready ' -- "$base/node$1.out"
}

knows_all() {
    local known
    known=$(field "$(node "$1" status --json)" known_peers) && ((known == $2))
}

has_entry() {
    local lines
    lines=$(node "$1" ls --json) && [[ $lines == *"\"$cid\""* ]]
}

# Prints a toolchain directory of at least 100 MB. Prefers the documentation, which has many files.
toolchain_part() {
    local sysroot part kilobytes
    sysroot=$(cd -- "$root" && rustc --print sysroot) || fail "cannot find the Rust toolchain; give a PATH"
    for part in share/doc/rust/html/std share/doc/rust/html/core lib/rustlib lib .; do
        [[ -d $sysroot/$part ]] || continue
        kilobytes=$(du -sk -- "$sysroot/$part" | cut -f1)
        if ((kilobytes >= 100000)); then
            printf '%s' "$sysroot/$part"
            return
        fi
    done
    fail "the toolchain in $sysroot is under 100 MB; give a PATH"
}

# Builds the program, and sets $program.
build() {
    # Only with --workspace do the libraries get the features that they have in the tests.
    local arguments=(--workspace --bin p2p-node) profile=debug processor_minutes=20 cores
    if $release; then arguments=(--release -p p2p-node) profile=release processor_minutes=26; fi
    cores=$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
    # The program's own crates wait for each other, so more than four cores gain little.
    local minutes=$((processor_minutes / (cores < 4 ? cores : 4)))
    # A busy machine takes twice as long.
    say "Building p2p-node ($profile). The first time, that takes $minutes to $((2 * minutes)) minutes on slow cores."
    (cd -- "$root" && cargo build --locked "${arguments[@]}") || fail "the build failed"
    program=$(cd -- "$root" && cd -- "${CARGO_TARGET_DIR:-target}/$profile" && pwd)/p2p-node
}

program=${P2P_NODE-}
if [[ -z $program ]]; then build; fi

source=${source:-$(toolchain_part)}
[[ -d $source && ! -L $source ]] && source=$(cd -- "$source" && pwd)
files=$(find "$source" ! -type d | wc -l)

base=$(mktemp -d -- "${TMPDIR:-/tmp}/p2p-network.XXXXXX")
say "Starting $count daemons on loopback: the first creates a private network, the others join with its code"
unset P2P_NODE_JOIN P2P_NODE_NETWORK
for ((index = 0; index < count; index++)); do
    nohup "$program" --data-dir "$base/node$index" daemon --listen /ip4/127.0.0.1/tcp/0 --no-mdns \
        >"$base/node$index.out" 2>"$base/node$index.log" </dev/null &
    pids[index]=$!
    disown
    wait_for "node $index to start" is_ready "$index"
    if ((index == 0)); then
        # An argument would expose the code in the process list.
        P2P_NODE_JOIN=$(node 0 network code) || fail "node 0 has no join code"
        export P2P_NODE_JOIN
    fi
done
for index in "${!pids[@]}"; do
    wait_for "node $index to find the others" knows_all "$index" $((count - 1))
done

say "Adding $source ($files files) on node 0"
start=$EPOCHREALTIME
added=$(node 0 add --json -- "$source") || fail "add: exit code $?: $added"
add_seconds=$(since "$start")
[[ $added =~ \"cid\":\"([a-z0-9]+)\" ]] || fail "add printed no CID: $added"
cid=${BASH_REMATCH[1]}
size=$(field "$added" size)
chunks=$(field "$added" chunks)
copies=$(field "$added" min)
say "  $cid"
say "  $(human "$size") in $chunks chunks, each safe on $copies peers, after $add_seconds s"

say
stat=$(node 0 stat "$cid" --no-placement --json) || fail "stat: exit code $?: $stat"
printf '%-6s %-54s %10s %12s %12s\n' node peer replicas 'in store' bytes
for index in "${!pids[@]}"; do
    status=$(node "$index" status --json)
    [[ $status =~ \"peer_id\":\"([A-Za-z0-9]+)\" ]] || fail "status of node $index has no peer_id: $status"
    peer=${BASH_REMATCH[1]}
    held=$(field "$stat" "$peer" || printf 0)
    printf '%-6s %-54s %10s %12s %12s\n' \
        "$index" "$peer" "$held" "$(field "$status" chunks)" "$(human "$(field "$status" bytes)")"
done
say

say "Killing node 0 with kill -9 and deleting its data"
kill -9 "${pids[0]}"
while kill -0 "${pids[0]}" 2>/dev/null; do sleep 0.1; done
unset 'pids[0]'
rm -rf -- "$base/node0"

reader=$((count - 1))
say "Getting the files from node $reader"
start=$EPOCHREALTIME
got=$(node "$reader" get "$cid" -o "$base/copy" --json) || fail "get: exit code $?: $got"
get_seconds=$(since "$start")
differences=$(diff -r --no-dereference -- "$source" "$base/copy" 2>&1 | head -n 5) || true
[[ -z $differences ]] || fail "the fetched data differs: $differences"
copied=$(find "$base/copy" ! -type d | wc -l)
((copied == files)) || fail "fetched $copied of $files files"
say "  identical, byte for byte, after $get_seconds s"

for index in "${!pids[@]}"; do
    wait_for "node $index to list the entry" has_entry "$index"
    say "Node $index lists the entry"
done
rm -rf -- "$base/copy"

say
say "ok: $count peers, $files files, $(human "$size"): added in $add_seconds s on $copies peers each," \
    "the adder killed with its disk, got back from another in $get_seconds s, identical;" \
    "all $((count - 1)) catalogues have it"
