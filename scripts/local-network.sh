#!/usr/bin/env bash
# Runs a network on this machine and checks each mechanism: Kademlia, mDNS, gossip, placement, a lookup, repair after
# the loss of the node that added the files, and a second site.
#
# Needs bash 5, coreutils, findutils, diffutils and Rust. The mDNS step also needs `unshare` and `ip`.
# Cleans up unless --keep is given.
# Exit codes: 0 passed, 1 failed (the last line gives the reason), 2 usage.

set -euo pipefail

usage() {
    cat <<'TEXT'
Usage: scripts/local-network.sh [-n N] [--keep] [--release] [PATH]

Builds p2p-node, starts N daemons on loopback and adds PATH on one. Then kills that daemon, deletes its data,
gets PATH from another daemon, and compares. Prints a line for each mechanism, and fails if one does not work.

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
# The timeout of each wait, in seconds.
patience=60

# shellcheck source=scripts/local-network/placement.sh
source "$root/scripts/local-network/placement.sh"

say() { printf '%s\n' "$*"; }

# result MECHANISM TEXT...
result() { printf '%-11s%s\n' "$1:" "${*:2}"; }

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

# wait_for DESCRIPTION COMMAND...: retries COMMAND every 0.1 s.
wait_for() {
    local deadline=$((SECONDS + patience))
    until "${@:2}"; do
        ((SECONDS < deadline)) || fail "timed out after $patience s waiting for $1"
        sleep 0.1
    done
}

is_ready() {
    kill -0 "${pids[$1]}" 2>/dev/null || fail "node $1 exited unexpectedly: $(tail -n 3 -- "$base/node$1.log")"
    grep -qs '"event":"ready"' -- "$base/node$1.out"
}

knows_all() {
    local known
    known=$(field "$(node "$1" status --json)" known_peers) && ((known == $2))
}

has_entry() {
    local lines
    lines=$(node "$1" ls --json) && [[ $lines == *"\"$cid\""* ]]
}

# Succeeds if a daemon's metrics show that it received a publication by gossip. The verdict "ignored" counts too: it
# means that the publication was already known.
has_heard_gossip() {
    [[ $(<"$base/node$1.out") =~ \"metrics\":\"http://127.0.0.1:([0-9]+) ]] || fail "node $1 serves no metrics"
    local metrics heard='p2p_node_gossip_total\{verdict="(accepted|ignored)"\} [1-9]'
    metrics=$({ printf 'GET /metrics HTTP/1.0\r\n\r\n' >&0 && cat; } <>"/dev/tcp/127.0.0.1/${BASH_REMATCH[1]}")
    [[ $metrics =~ $heard ]]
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
    # --workspace gives the libraries the same features as in the test build, so that the two builds share them.
    local arguments=(--workspace --bin p2p-node) profile=debug processor_minutes=14 cores
    if $release; then arguments=(--release -p p2p-node) profile=release processor_minutes=26; fi
    cores=$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
    # The workspace's crates depend on each other, so more than four cores barely speed up the build.
    local minutes=$((processor_minutes / (cores < 4 ? cores : 4)))
    # A busy machine takes twice as long.
    say "Building p2p-node ($profile). The first time, that takes $minutes to $((2 * minutes)) minutes on slow cores."
    (cd -- "$root" && cargo build --locked "${arguments[@]}") || fail "the build failed"
    program=$(cd -- "$root" && cd -- "${CARGO_TARGET_DIR:-target}/$profile" && pwd)/p2p-node
}

# start_node INDEX INVITER [OPTION...]: starts a daemon with the join code of INVITER, or founds the network if that is
# negative.
start_node() {
    local index=$1 inviter=$2 code=''
    if ((inviter >= 0)); then
        code=$(node "$inviter" network code 2>>"$base/node$inviter.log") || fail "node $inviter has no join code"
    fi
    # The join code is passed in the environment, because an argument would expose it in the process list. The repair
    # delay is shortened from its default of 15 minutes.
    P2P_NODE_JOIN=$code nohup "$program" --data-dir "$base/node$index" daemon --listen /ip4/127.0.0.1/tcp/0 \
        --label "node $index" --no-mdns --repair-delay 2s --metrics 127.0.0.1:0 --json "${@:3}" \
        >"$base/node$index.out" 2>"$base/node$index.log" </dev/null &
    pids[index]=$!
    disown
    wait_for "node $index to start" is_ready "$index"
}

# Starts the daemons in a chain. A join code contains only the address of the daemon that printed it, so each daemon
# must find the others through Kademlia.
show_kademlia() {
    local index start=$EPOCHREALTIME
    for ((index = 0; index < count; index++)); do start_node "$index" $((index - 1)) --site home; done
    for index in "${!pids[@]}"; do
        wait_for "node $index to find the others" knows_all "$index" $((count - 1))
    done
    local seconds peers=''
    seconds=$(since "$start")
    if ((count == 2)); then
        result Kademlia "skipped, because two daemons have no third one to find"
        return
    fi
    for index in "${!pids[@]}"; do peers+=$(node "$index" peers --json); done
    [[ $peers == *'"source":"kademlia"'* ]] || fail "the daemons are connected, but none was found through Kademlia"
    result Kademlia \
        "each daemon started with at most one peer address, and knew all $((count - 1)) peers after $seconds s"
}

show_mdns() {
    local code=0 start=$EPOCHREALTIME
    mkdir -- "$base/mdns"
    "$BASH" "$root/scripts/local-network/mdns.sh" "$program" "$base/mdns" || code=$?
    rm -rf -- "$base/mdns"
    case $code in
    0) result mDNS "two daemons with no addresses found each other in $(since "$start") s, in a network namespace" ;;
    3) result mDNS "skipped, because this system does not allow a private network namespace" ;;
    *) fail "two daemons did not find each other through mDNS" ;;
    esac
}

# Sets $cid, $size, $content_chunks, $copies and $add_seconds.
add_files() {
    local added start=$EPOCHREALTIME
    added=$(node 0 add --json -- "$source") || fail "add: exit code $?: $added"
    add_seconds=$(since "$start")
    [[ $added =~ \"cid\":\"([a-z0-9]+)\" ]] || fail "add printed no CID: $added"
    cid=${BASH_REMATCH[1]}
    size=$(field "$added" size)
    content_chunks=$(field "$added" chunks)
    copies=$(field "$added" min)
    ((copies == (count < 3 ? count : 3))) || fail "add made $copies copies"
    result Add "node 0 stored $files files, $(human "$size"), in $add_seconds s as $cid"
}

show_gossip() {
    local index seconds start=$EPOCHREALTIME
    for index in "${!pids[@]}"; do
        wait_for "node $index to list the entry" has_entry "$index"
    done
    seconds=$(since "$start")
    # Catalogue sync also delivers the entry and would hide a failure of gossip, so the gossip metrics are checked too.
    for ((index = 1; index < count; index++)); do
        wait_for "node $index to hear of the entry by gossip" has_heard_gossip "$index"
    done
    result Gossip "every other peer received the announcement, and all $count listed the files within $seconds s"
}

show_placement() {
    local index status chunks=() line
    for index in "${!pids[@]}"; do
        status=$(node "$index" status --json)
        [[ $status =~ \"peer_id\":\"([A-Za-z0-9]+)\" ]] || fail "status of node $index has no peer_id: $status"
        peer_keys[index]=$(peer_key "${BASH_REMATCH[1]}")
    done
    # The node that adds a folder temporarily keeps all chunks of the folder and its manifest, so it can list them.
    while read -r line; do chunks+=("${line%% *}"); done < <(node 0 stat --local)
    ((${#chunks[@]} >= content_chunks)) || fail "node 0 lists ${#chunks[@]} of its $content_chunks chunks"
    compute_chunk_keys "${chunks[@]}"
    wait_for_placement "$copies"
    result Placement "$placed of ${#chunks[@]} chunks are on exactly their $copies closest peers, by XOR distance"
}

# Prints the holders that `dht` finds, after checking its distances against the keys that this script has computed.
show_lookup() {
    local asker=$((count - 1)) lookup asked rows='' rank index distance
    local row='"label":"node ([0-9]+)","distance":"([0-9a-f]+)","holds":([a-z]+)(.*)'
    lookup=$(node "$asker" dht --json -- "$cid") || fail "dht: exit code $?: $lookup"
    asked=$(grep -o '"answered":' <<<"$lookup" | wc -l)
    for ((rank = 0; rank < copies; rank++)); do
        [[ $lookup =~ $row ]] || fail "dht found only $rank peers"
        index=${BASH_REMATCH[1]} distance=${BASH_REMATCH[2]} lookup=${BASH_REMATCH[4]}
        [[ ${BASH_REMATCH[3]} == true ]] || fail "dht says that node $index does not hold the root chunk"
        ((16#${distance:0:15} == (${chunk_keys[$cid]} ^ peer_keys[index]))) || fail "dht has a wrong distance"
        rows+=$(printf '\n%13snode %s, at distance %s…, holds it' '' "$index" "${distance:0:8}")
    done
    result Lookup "\`p2p-node dht CID\` on node $asker asked $asked peers; the closest to the root chunk are:$rows"
}

# Sets $get_seconds.
show_loss() {
    kill -9 "${pids[0]}"
    local lost=$EPOCHREALTIME
    while kill -0 "${pids[0]}" 2>/dev/null; do sleep 0.1; done
    unset 'pids[0]'
    rm -rf -- "$base/node0"

    local reader=$((count - 1)) start=$EPOCHREALTIME got differences copied
    got=$(node "$reader" get "$cid" -o "$base/copy" --json) || fail "get: exit code $?: $got"
    get_seconds=$(since "$start")
    differences=$(diff -r --no-dereference -- "$source" "$base/copy" 2>&1 | head -n 5) || true
    [[ -z $differences ]] || fail "the fetched data differs: $differences"
    copied=$(find "$base/copy" ! -type d | wc -l)
    ((copied == files)) || fail "fetched $copied of $files files"
    rm -rf -- "$base/copy"
    result Loss "node 0 was killed and its data deleted; node $reader read identical files back in $get_seconds s"

    local remaining=${#pids[@]}
    if ((remaining < copies)); then
        wait_for_placement "$remaining"
        result Repair "skipped, because $copies copies need $copies peers; the remaining $remaining have every chunk"
        return
    fi
    wait_for_placement "$copies"
    result Repair "all $placed chunks were on their $copies closest peers again within $(since "$lost") s of the loss"
}

can_lose_home() {
    [[ $(node 1 status --json) =~ \"name\":\"home\",[^}]*\"can_be_lost\":true ]]
}

show_sites() {
    local start=$EPOCHREALTIME chunk held=0
    # Without --trust-site, daemons on one computer would not believe that they are apart.
    start_node "$count" 1 --site cottage --trust-site
    wait_for "status to say that home can be lost" can_lose_home
    while read -r chunk; do
        if [[ -n ${chunk_keys[$chunk]-} ]]; then held=$((held + 1)); fi
    done < <(list_replicas "$count")
    ((held == ${#chunk_keys[@]})) || fail "home is said to be safe to lose, but the cottage has only $held chunks"
    result Sites \
        "a daemon joined with --site cottage, and had all $held chunks after $(since "$start") s; home can be lost"
}

program=${P2P_NODE-}
if [[ -z $program ]]; then build; fi

source=${source:-$(toolchain_part)}
[[ -d $source && ! -L $source ]] && source=$(cd -- "$source" && pwd)
files=$(find "$source" ! -type d | wc -l)

base=$(mktemp -d -- "${TMPDIR:-/tmp}/p2p-network.XXXXXX")
unset P2P_NODE_JOIN P2P_NODE_NETWORK P2P_NODE_BOOTSTRAP
say "Starting $count daemons on loopback, to store $source"
say
show_kademlia
show_mdns
add_files
show_gossip
show_placement
show_lookup
show_loss
for index in "${!pids[@]}"; do
    has_entry "$index" || fail "node $index no longer lists the entry"
done
show_sites

say
say "ok: $count peers, $files files, $(human "$size"): added in $add_seconds s on $copies peers each," \
    "the adder killed with its disk, got back from another in $get_seconds s, identical;" \
    "all $((count - 1)) catalogues have it"
