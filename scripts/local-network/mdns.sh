#!/usr/bin/env bash
# Shows that two daemons without any addresses find each other through mDNS. Part of local-network.sh.
#
#   mdns.sh PROGRAM DIRECTORY
#
# It runs in a private network namespace, so no multicast reaches a real network.
# Exit codes: 0 the daemons found each other, 1 they did not, 3 the system does not allow such a namespace.

set -euo pipefail
program=$1
directory=$2
PATH=$PATH:/usr/sbin:/sbin

# Creates a virtual Ethernet interface, because mDNS ignores loopback.
create_interface='ip link set lo up && ip link add lan type veth peer name switch &&
    ip address add 10.94.0.1/24 dev lan && ip link set switch up && ip link set lan up'

if [[ ${3-} != --inside ]]; then
    isolate=(unshare --net)
    if ((EUID != 0)); then isolate+=(--map-root-user); fi
    "${isolate[@]}" sh -c "$create_interface" 2>/dev/null || exit 3
    exec "${isolate[@]}" "$BASH" "$0" "$program" "$directory" --inside
fi

sh -c "$create_interface"
# The shell reports a killed job after whichever command it is running at that moment, so all of them are silenced.
trap 'exec 2>/dev/null; jobs -p | xargs kill -9; wait' EXIT
for name in a b; do
    # The daemons use an open network, because a private network's join code would give them an address.
    "$program" --data-dir "$directory/$name" daemon --network demo --listen /ip4/0.0.0.0/tcp/0 --http off \
        >/dev/null 2>"$directory/$name.log" </dev/null &
done

while ((SECONDS < 60)); do
    if a=$("$program" --data-dir "$directory/a" peers --json 2>/dev/null) &&
        b=$("$program" --data-dir "$directory/b" peers --json 2>/dev/null) &&
        [[ -n $a && -n $b && $a$b == *'"source":"mdns"'* ]]; then
        exit 0
    fi
    sleep 0.1
done
tail -n 3 -- "$directory"/[ab].log >&2
exit 1
