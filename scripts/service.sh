#!/usr/bin/env bash
# Runs what ships as it ships: makes the Debian package, installs it in a Debian that is booted with systemd, and goes from
# the first start to the purge. Prints a line for each check; nothing is left behind but a Debian in the target directory,
# which the next run starts from.

set -euo pipefail

usage() {
    cat <<'TEXT'
Usage: scripts/service.sh

P2P_NODE names the program to package; without it, a release build is made. DEBIAN_MIRROR names where Debian comes from;
without it, the mirror that apt uses here.

Exit codes: 0 all of it holds, or it was skipped, with the reason; 1 something does not hold; 2 usage.
TEXT
}

path=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
# Programs that are built on a Debian run on the same one.
# shellcheck source=/dev/null
suite=$(. /etc/os-release 2>/dev/null && [[ ${ID-} == debian ]] && echo "${VERSION_CODENAME-}") || true
suite=${suite:-stable}

# prepare: what is done with the machine's own mounts, network and processes
prepare() {
    local tool groups=() code=0 hierarchy
    [[ $(id -u) == 0 ]] || skip "it needs root, to boot a Debian"
    for tool in mmdebstrap systemd-nspawn unshare nsenter ip dpkg-deb; do
        command -v "$tool" >/dev/null || skip "it needs $tool"
    done
    unshare --mount --net --pid --fork --mount-proc true 2>/dev/null || skip "this system gives no namespaces"

    program=${P2P_NODE-}
    target=$(realpath -m -- "${CARGO_TARGET_DIR:-target}")
    if [[ -z $program ]]; then
        cargo build --release --locked -p p2p-node
        program=$target/release/p2p-node
    fi
    mkdir -p "$target/service"
    [[ -d $target/debian-$suite ]] || unshare --mount scripts/service.sh fetch "$target"
    # The booted system makes control groups of its own below these.
    for hierarchy in /sys/fs/cgroup{,/systemd,/unified}; do
        if [[ -e $hierarchy/cgroup.procs ]] && mkdir "$hierarchy/p2p-service-$$"; then groups+=("$hierarchy/p2p-service-$$"); fi
    done
    # Mounts, interfaces and processes end with the first process in there.
    unshare --mount --net --pid --fork --kill-child --mount-proc \
        scripts/service.sh inside "$program" "$target" "${groups[@]}" &
    trap 'kill -9 $! 2>/dev/null || true' EXIT
    trap 'exit 1' INT TERM HUP
    wait $! || code=$?
    for hierarchy in "${groups[@]}"; do find "$hierarchy" -depth -type d -exec rmdir {} +; done
    rmdir "$target/service"
    exit "$code"
}
skip() { echo "skipped: $*" && exit 0; }

# fetch TARGET: gets the Debian that each run begins with. In memory first: dpkg waits for the disk after each file.
fetch() {
    local work=$1/service debian=$1/debian-$suite mirror=${DEBIAN_MIRROR-}
    echo "Getting Debian $suite"
    if [[ -z $mirror ]] && command -v apt-get >/dev/null; then
        mirror=$(apt-get indextargets --format "\$(SITE)" "Created-By: Packages" "Codename: $suite" "Component: main" | sed -n 1p)
    fi
    mount -t tmpfs none "$work"
    mmdebstrap --quiet --variant=minbase --include=systemd,systemd-sysv,dbus,adduser,libpam-systemd \
        "$suite" "$work/debian" "${mirror:-http://deb.debian.org/debian}"
    rm -rf "$debian.new"
    cp -a "$work/debian" "$debian.new"
    mv "$debian.new" "$debian"
}

# package VERSION: makes its .deb in $root/root
package() {
    # Compression takes longer than all else.
    DPKG_DEB_COMPRESSOR_TYPE=gzip DPKG_DEB_COMPRESSOR_LEVEL=1 scripts/deb.sh "$work/files" "$1" "$root/root"
}

boot() {
    local group
    (
        for group in "${groups[@]}"; do echo "$BASHPID" >"$group/cgroup.procs"; done
        exec systemd-nspawn --quiet --register=no --keep-unit --boot --directory="$root" \
            --network-bridge=lan --bind="$work/disk:/mnt/disk"
    ) </dev/null >>"$work/console" 2>&1 &
    nspawn=$!
    leader=
    eventually "Debian boots" is_up
}
is_up() {
    # "degraded": a service has failed, which may be meant.
    leader=$(pgrep -P "$nspawn") && [[ $(nas systemctl is-system-running) =~ running|degraded ]]
}
shut_down() {
    nas systemctl poweroff
    wait "$nspawn"
}

# nas COMMAND...: runs it as root on the booted machine
nas() { nsenter --all --target "$leader" env -i PATH="$path" LC_ALL=C.UTF-8 HOME=/root "$@"; }
# as USER COMMAND...: as a user there, in the user's home
as() { nas runuser -u "$1" -- env -C "/home/$1" HOME="/home/$1" "${@:2}"; }
# laptop VERB...: the program on another machine of the same network
laptop() { HOME=$work/laptop "$program" --data-dir "$work/laptop/data" "$@"; }

fail() {
    echo "FAILED: $*"
    sed 's/^/    /' "$work/said"
    if [[ -n ${leader-} ]]; then
        nas systemctl status --no-pager --lines 0 p2p-node | sed 's/^/    /' || true
        nas journalctl --no-pager --output short-precise --lines 40 -u p2p-node | sed 's/^/    /' || true
    fi
    exit 1
}
# check TEXT COMMAND...: COMMAND succeeds
check() {
    "${@:2}" >"$work/said" 2>&1 || fail "$1 (exit code $?)"
    echo "ok: $1"
}
# eventually TEXT COMMAND...: COMMAND succeeds within two minutes
eventually() {
    local end=$((SECONDS + 120))
    until "${@:2}" >"$work/said" 2>&1; do
        ((SECONDS < end)) || fail "$1"
        sleep 0.2
    done
    echo "ok: $1"
}
# refuses CODE PATTERN COMMAND...: COMMAND ends with exit code CODE and says PATTERN
refuses() {
    local code=0 said
    said=$("${@:3}" 2>&1) || code=$?
    echo "$said (exit code $code)"
    [[ $code == "$1" ]] && grep -q -- "$2" <<<"$said"
}
# says PATTERN COMMAND...: COMMAND succeeds and says PATTERN
says() { refuses 0 "$@"; }

property() { nas systemctl show --property "$1" --value p2p-node; }
# is PROPERTY VALUE: the service's
is() {
    local now
    now=$(property "$1")
    echo "$1 is $now"
    [[ $now == "$2" ]]
}
is_another_process() { [[ $(property MainPID) != "$1" && $(property MainPID) != 0 ]] && is ActiveState active; }
has_letter() { [[ $("$@" cat letters/letter.txt) == "Dear all" ]]; }

inside() {
    program=$1 target=$2 groups=("${@:3}")
    work=$target/service debian=$target/debian-$suite root=$work/root
    mount -t tmpfs -o mode=755 none "$work"
    trap 'exit 1' INT TERM
    : >"$work/said"
    mkdir -p "$work"/{changes,scratch,disk,laptop,root}
    mount -t overlay -o "lowerdir=$debian,upperdir=$work/changes,workdir=$work/scratch" none "$root"
    mount -t tmpfs -o size=300m none "$work/disk"
    mkdir "$work/disk/data"

    echo nas >"$root/etc/hostname"
    ip link set lo up
    ip link add lan type bridge mcast_snooping 0
    ip address add 10.94.0.1/24 dev lan
    ip link set lan up
    printf '[Match]\nName=host0\n[Network]\nAddress=10.94.0.2/24\n' >"$root/etc/systemd/network/10-lan.network"
    chroot "$root" systemctl --quiet enable systemd-networkd

    scripts/lay-out.sh "$program" "$work/files"
    strip "$work/files/p2p-node" || true
    package 1
    package 2
    boot
    installation
    network
    interruptions
    mistakes
    full_disk
    packages
    missing_disk
    new_identity
    purge
    echo "all of it holds"
}

installation() {
    nas adduser --quiet --disabled-password --gecos '' ann
    nas adduser --quiet --disabled-password --gecos '' bob
    # A disk of its own for the data.
    nas mkdir /var/lib/p2p-node
    nas mount --bind /mnt/disk/data /var/lib/p2p-node
    check "the package is installed" nas sh -c 'dpkg -i /root/p2p-node_1_*.deb'
    check "its units are valid" silent nas systemd-analyze verify --man=no p2p-node.service /usr/lib/systemd/user/p2p-node.service
    check "its service is confined" nas systemd-analyze security --no-pager --threshold=20 p2p-node.service
    check "the service starts" nas systemctl enable --now p2p-node
    nas adduser --quiet ann p2p-node
    check "a member of the group uses it" says 'home' as ann p2p-node status
    check "and opens its dashboard" says '^http://.*token=' as ann p2p-node web
    check "another user is told how to become one" refuses 6 'adduser' as bob p2p-node status
    check "a user's own service starts" start_bobs
}
silent() {
    local said
    said=$("$@" 2>&1) && [[ -z $said ]] && return
    echo "$said"
    return 1
}

# bobs COMMAND...: systemctl for a user's own services, which run without a login
bobs() { as bob env XDG_RUNTIME_DIR="/run/user/$(nas id -u bob)" systemctl --user "$@"; }
start_bobs() {
    nas loginctl enable-linger bob
    until bobs is-system-running --wait; do sleep 0.2; done
    bobs enable --now p2p-node
}

network() {
    P2P_NODE_JOIN=$(as ann p2p-node network code 2>"$work/said") laptop daemon --http off --capacity 200MiB >"$work/laptop/ready" 2>"$work/laptop/log" &
    eventually "a second machine joins with the network's code" grep -q '^ready' "$work/laptop/ready"
    as ann mkdir letters
    echo "Dear all" | as ann tee letters/letter.txt >"$work/said"
    eventually "the machines meet" says '"known_peers":1' as ann p2p-node --json status
    check "a folder is added" as ann p2p-node add --name letters letters
    eventually "the second machine gets it" has_letter laptop
}

interruptions() {
    local before
    before=$(property MainPID)
    nas sh -c "kill -9 $before"
    eventually "the service comes back after kill -9" is_another_process "$before"
    check "and has its files" has_letter as ann p2p-node
}

mistakes() {
    nas systemctl stop p2p-node
    echo 'capactiy = "2TiB"' >"$work/disk/data/config.toml"
    check "a mistake in the settings ends the start" refuses 1 '' nas systemctl start p2p-node
    check "for good, and the status says which" says 'capactiy' status
    rm "$work/disk/data/config.toml"
    check "root is kept from running the service's node" refuses 6 'systemctl' nas timeout 20 p2p-node daemon --data-dir /var/lib/p2p-node
    check "the service starts again" nas systemctl start p2p-node
}
# status: of a service that failed, and is not tried again
status() {
    is ActiveState failed && { nas systemctl status --no-pager p2p-node || [[ $? == 3 ]]; }
}

full_disk() {
    head -c 1G /dev/zero >"$work/disk/ballast" 2>/dev/null || true
    as ann sh -c 'head -c 20M /dev/urandom >film'
    check "a full disk refuses files" refuses 6 '' as ann p2p-node add --replicas 1 film
    check "the service starts on a full disk" nas systemctl restart p2p-node
    check "and gives its files" has_letter as ann p2p-node
    rm "$work/disk/ballast"
    eventually "it takes files when there is room again" as ann p2p-node add film
}

packages() {
    local before
    before=$(property MainPID)
    check "the package is upgraded while services run" says 'systemctl --user restart' nas sh -c 'dpkg -i /root/p2p-node_2_*.deb'
    check "a user's service goes on with the new program" bobs restart p2p-node
    check "the service goes on with the new program" is_another_process "$before"
    check "and has its files" has_letter as ann p2p-node
    check "the package is removed" nas dpkg --remove p2p-node
    check "the service has ended" is ActiveState inactive
    check "and its data stays" nas test -e /var/lib/p2p-node/network.toml
    check "the package is installed again" nas sh -c 'dpkg -i /root/p2p-node_2_*.deb'
    check "the service is enabled and runs, as before" says enabled nas systemctl is-enabled p2p-node
    eventually "and has its files" has_letter as ann p2p-node
}

missing_disk() {
    shut_down
    boot
    eventually "without its disk the service fails" is ActiveState failed
    check "and says why" says 'not mounted' status
    check "no other network is made" nas test ! -e /var/lib/p2p-node/network.toml
    nas mount --bind /mnt/disk/data /var/lib/p2p-node
    check "with the disk it starts" nas systemctl start p2p-node
    eventually "and has its files" has_letter as ann p2p-node
}

new_identity() {
    check "the running service gets a new identity" says '^12D3' nas p2p-node network new-identity
    check "and has its files" has_letter as ann p2p-node
}

purge() {
    check "a purge succeeds" says 'keeps its data' nas dpkg --purge p2p-node
    check "and leaves the disk alone" test -e "$work/disk/data/network.toml"
    nas umount /var/lib/p2p-node
    # As a machine that joins before its first start.
    check "the package is installed anew" nas sh -c 'dpkg -i /root/p2p-node_2_*.deb'
    check "its service is not enabled" refuses 1 disabled nas systemctl is-enabled p2p-node
    laptop network code 2>"$work/said" | check "root takes it into a network" nas p2p-node network join -
    check "it starts as another machine of the network" nas systemctl start p2p-node
    eventually "and has its files" has_letter as ann p2p-node
    check "a purge succeeds" nas dpkg --purge p2p-node
    check "and leaves nothing" nas sh -c '[ -z "$(find / -xdev -name "*p2p-node*" ! -path "/root/*" ! -path "/home/*")" ]'
}

# Named from where the caller stands.
[[ -z ${P2P_NODE-} ]] || P2P_NODE=$(realpath -- "$P2P_NODE")
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."
case ${1-} in
'') prepare ;;
fetch) fetch "$2" ;;
inside) inside "${@:2}" ;;
-h | --help) usage ;;
*) usage >&2 && exit 2 ;;
esac
