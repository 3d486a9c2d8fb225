# shellcheck shell=bash disable=SC2154 # The variables base, patience and pids come from local-network.sh.
# Computes where each chunk belongs without using the program, and compares that with the daemons' stores.
# Part of local-network.sh.
#
# The Kademlia key of a chunk is the SHA-256 of its multihash, and that of a peer is the SHA-256 of its id. Only the
# first 60 bits are compared, which fit into a shell integer.

declare -A chunk_keys
declare -a peer_keys

# peer_key ID: prints the key of a base58 peer id
peer_key() {
    local alphabet=123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz
    local bytes=() escaped='' at place carry before digest
    for ((at = 0; at < ${#1}; at++)); do
        before=${alphabet%%"${1:at:1}"*}
        carry=${#before}
        for ((place = 0; place < ${#bytes[@]} || carry > 0; place++)); do
            carry=$((carry + ${bytes[place]:-0} * 58))
            bytes[place]=$((carry & 255))
            carry=$((carry >> 8))
        done
    done
    for place in "${bytes[@]}"; do printf -v escaped '\\x%02x%s' "$place" "$escaped"; done
    # The id's leading "1" stands for a zero byte.
    digest=$(printf '\0%b' "$escaped" | sha256sum)
    printf '%d' "0x${digest:0:15}"
}

# compute_chunk_keys CID...: fills chunk_keys. One process decodes all CIDs, and one hashes all of them.
compute_chunk_keys() {
    local cids=("${@#b}") directory=$base/keys number=0 hex digest
    mkdir -p -- "$directory"
    # Padded to 64 digits, a CID decodes to 40 bytes: its version, its codec, 34 bytes of multihash and 4 of padding.
    while read -r hex; do
        hex=${hex:5:102}
        printf '%b' "${hex// /\\x}" >"$directory/b${cids[number++]}"
    done < <(printf '%sAAAAAA' "${cids[@]^^}" | base32 -d | od -An -v -tx1 -w40)
    while read -r digest hex; do
        chunk_keys[$hex]=$((16#${digest:0:15}))
    done < <(cd -- "$directory" && printf '%s\0' "$@" | xargs -0 sha256sum)
    rm -rf -- "$directory"
}

# list_replicas INDEX: prints the CIDs of the chunks that a daemon stores as replicas
list_replicas() {
    node "$1" stat --local | while read -r chunk description; do
        if [[ $description == *' replica '* ]]; then printf '%s\n' "$chunk"; fi
    done
}

# count_placed K: sets $placed to the number of chunks in chunk_keys whose replicas are on exactly their K closest
# running peers. Succeeds if that is all of them.
count_placed() {
    local -A holds
    local index chunk distance holders farthest_holder closest_other
    for index in "${!pids[@]}"; do
        while read -r chunk; do holds[$chunk.$index]=1; done < <(list_replicas "$index")
    done
    placed=0
    for chunk in "${!chunk_keys[@]}"; do
        holders=0
        farthest_holder=0
        closest_other=$((1 << 60))
        for index in "${!pids[@]}"; do
            distance=$((${chunk_keys[$chunk]} ^ peer_keys[index]))
            if [[ -n ${holds[$chunk.$index]-} ]]; then
                holders=$((holders + 1))
                if ((distance > farthest_holder)); then farthest_holder=$distance; fi
            elif ((distance < closest_other)); then
                closest_other=$distance
            fi
        done
        if ((holders == $1 && farthest_holder < closest_other)); then placed=$((placed + 1)); fi
    done
    ((placed == ${#chunk_keys[@]}))
}

# wait_for_placement K: waits until count_placed succeeds. A large folder may take a long time, so this fails only when
# progress stalls.
wait_for_placement() {
    local best=-1 deadline
    until count_placed "$1"; do
        if ((placed > best)); then
            best=$placed
            deadline=$((SECONDS + patience))
        fi
        ((SECONDS < deadline)) || fail "only $placed of ${#chunk_keys[@]} chunks are on exactly their $1 closest peers"
        sleep 0.5
    done
}
