#!/usr/bin/env bash
# Tests the Debian package from installation to purge, in a Debian container booted with systemd. Prints a line for each
# check. Leaves only the Debian image, which is cached in the target directory.

set -euo pipefail

usage() {
    cat <<'TEXT'
Usage: scripts/service.sh

P2P_NODE       the program to package (default: a new release build)
DEBIAN_MIRROR  the Debian mirror (default: the mirror that apt uses)

Exit codes: 0 passed or skipped (the reason is printed), 1 a check failed, 2 usage.
TEXT
}

path=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
# The container uses the host's Debian release, so that a program built here runs in it.
# shellcheck source=/dev/null
suite=$(. /etc/os-release 2>/dev/null && [[ ${ID-} == debian ]] && echo "${VERSION_CODENAME-}") || true
suite=${suite:-stable}

# prepare: runs the steps that need the host's namespaces, then the checks in new namespaces
prepare() {
    local tool groups=() code=0 hierarchy
    [[ $(id -u) == 0 ]] || skip "booting Debian needs root"
    for tool in mmdebstrap systemd-nspawn unshare nsenter ip dpkg-deb fusermount3 setfacl; do
        command -v "$tool" >/dev/null || skip "$tool is not installed"
    done
    [[ -c /dev/fuse ]] || skip "the kernel has no FUSE"
    unshare --mount --net --pid --fork --mount-proc true 2>/dev/null || skip "cannot create namespaces"

    program=${P2P_NODE-}
    target=$(realpath -m -- "${CARGO_TARGET_DIR:-target}")
    if [[ -z $program ]]; then
        cargo build --release --locked -p p2p-node
        program=$target/release/p2p-node
    fi
    mkdir -p "$target/service"
    [[ -d $target/debian-$suite ]] || unshare --mount scripts/service.sh fetch "$target"
    # The container creates its control groups below the ones that are made here.
    for hierarchy in /sys/fs/cgroup{,/systemd,/unified}; do
        if [[ -e $hierarchy/cgroup.procs ]] && mkdir "$hierarchy/p2p-service-$$"; then
            groups+=("$hierarchy/p2p-service-$$")
        fi
    done
    # All mounts, interfaces and processes in the namespaces end with their first process.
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

# fetch TARGET: builds the cached Debian image. Uses a tmpfs, because dpkg syncs after each file.
fetch() {
    local work=$1/service debian=$1/debian-$suite mirror=${DEBIAN_MIRROR-}
    echo "Downloading Debian $suite"
    if [[ -z $mirror ]] && command -v apt-get >/dev/null; then
        mirror=$(apt-get indextargets --format "\$(SITE)" \
            "Created-By: Packages" "Codename: $suite" "Component: main" | sed -n 1p)
    fi
    mount -t tmpfs none "$work"
    mmdebstrap --quiet --variant=minbase --include=systemd,systemd-sysv,dbus,adduser,libpam-systemd \
        "$suite" "$work/debian" "${mirror:-http://deb.debian.org/debian}"
    rm -rf "$debian.new"
    cp -a "$work/debian" "$debian.new"
    mv "$debian.new" "$debian"
}

# package VERSION: builds a .deb in $root/root
package() {
    # The default compression would dominate the run time.
    DPKG_DEB_COMPRESSOR_TYPE=gzip DPKG_DEB_COMPRESSOR_LEVEL=1 scripts/deb.sh "$work/files" "$1" "$root/root"
}

boot() {
    local group
    (
        for group in "${groups[@]}"; do echo "$BASHPID" >"$group/cgroup.procs"; done
        exec systemd-nspawn --quiet --register=no --keep-unit --boot --directory="$root" \
            --network-bridge=lan --bind="$work/disk:/mnt/disk" --bind="$work/fuse:/dev/fuse"
    ) </dev/null >>"$work/console" 2>&1 &
    nspawn=$!
    leader=
    eventually "Debian boots" is_up
}
is_up() {
    # "degraded" means that a service has failed, which some checks intend.
    leader=$(pgrep -P "$nspawn") && [[ $(nas systemctl is-system-running) =~ running|degraded ]]
}
shut_down() {
    nas systemctl poweroff
    wait "$nspawn"
}

# nas COMMAND...: runs COMMAND as root in the container
nas() { nsenter --all --target "$leader" env -i PATH="$path" LC_ALL=C.UTF-8 HOME=/root "$@"; }
# as USER COMMAND...: runs COMMAND as USER in the container, in the user's home directory
as() { nas runuser -u "$1" -- env -C "/home/$1" HOME="/home/$1" "${@:2}"; }
# laptop COMMAND...: runs a p2p-node command on a second machine of the network
laptop() { HOME=$work/laptop "$program" --data-dir "$work/laptop/data" "$@"; }

fail() {
    echo "FAILED: $*"
    sed 's/^/    /' "$work/output"
    if [[ -n ${leader-} ]]; then
        nas systemctl status --no-pager --lines 0 p2p-node | sed 's/^/    /' || true
        nas journalctl --no-pager --output short-precise --lines 40 -u p2p-node | sed 's/^/    /' || true
    fi
    exit 1
}
# check TEXT COMMAND...: COMMAND succeeds
check() {
    "${@:2}" >"$work/output" 2>&1 || fail "$1 (exit code $?)"
    echo "ok: $1"
}
# eventually TEXT COMMAND...: COMMAND succeeds within two minutes
eventually() {
    local end=$((SECONDS + 120))
    until "${@:2}" >"$work/output" 2>&1; do
        ((SECONDS < end)) || fail "$1"
        sleep 0.2
    done
    echo "ok: $1"
}
# exits_with CODE PATTERN COMMAND...: COMMAND exits with CODE and prints PATTERN
exits_with() {
    local code=0 output
    output=$("${@:3}" 2>&1) || code=$?
    echo "$output (exit code $code)"
    [[ $code == "$1" ]] && grep -q -- "$2" <<<"$output"
}
# prints PATTERN COMMAND...: COMMAND succeeds and prints PATTERN
prints() { exits_with 0 "$@"; }

property() { nas systemctl show --property "$1" --value p2p-node; }
# property_is PROPERTY VALUE: the service's PROPERTY equals VALUE
property_is() {
    local now
    now=$(property "$1")
    echo "$1 is $now"
    [[ $now == "$2" ]]
}
has_restarted() { [[ $(property MainPID) != "$1" && $(property MainPID) != 0 ]] && property_is ActiveState active; }
has_letter() { [[ $("$@" cat letters/letter.txt) == "Dear all" ]]; }

inside() {
    program=$1 target=$2 groups=("${@:3}")
    work=$target/service debian=$target/debian-$suite root=$work/root
    mount -t tmpfs -o mode=755 none "$work"
    trap 'exit 1' INT TERM
    : >"$work/output"
    mkdir -p "$work"/{changes,scratch,disk,laptop,root}
    mount -t overlay -o "lowerdir=$debian,upperdir=$work/changes,workdir=$work/scratch" none "$root"
    mount -t tmpfs -o size=300m none "$work/disk"
    mkdir "$work/disk/data"
    # Creates /dev/fuse with the mode that udev gives it on Debian. The container has no udev, and the host may lack it
    # too.
    mknod -m 666 "$work/fuse" c 10 229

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
    login_service
    network
    shared_folder
    backing_up
    thumbnails
    mounting
    interruptions
    mistakes
    full_disk
    packages
    missing_disk
    new_identity
    purge
    echo "all checks passed"
}

installation() {
    nas adduser --quiet --disabled-password --gecos '' ann
    nas adduser --quiet --disabled-password --gecos '' bob
    # The data directory is on a separate disk.
    nas mkdir /var/lib/p2p-node
    nas mount --bind /mnt/disk/data /var/lib/p2p-node
    check "the package is installed" nas sh -c 'dpkg -i /root/p2p-node_1_*.deb'
    check "its units are valid" \
        silent nas systemd-analyze verify --man=no p2p-node.service /usr/lib/systemd/user/p2p-node.service
    check "its service is confined" nas systemd-analyze security --no-pager --threshold=20 p2p-node.service
    check "the service starts" nas systemctl enable --now p2p-node
    nas adduser --quiet ann p2p-node
    check "a member of the group uses it" prints 'home' as ann p2p-node status --all
    check "and opens its dashboard" prints '^http://.*token=' as ann p2p-node web
    check "another user is told how to join the group" exits_with 6 'adduser' as bob p2p-node status
    check "a user's own service starts" start_user_service
}
silent() {
    local output
    output=$("$@" 2>&1) && [[ -z $output ]] && return
    echo "$output"
    return 1
}

# bob_systemctl ARGUMENT...: runs systemctl for bob's user services, without a login
bob_systemctl() { as bob env XDG_RUNTIME_DIR="/run/user/$(nas id -u bob)" systemctl --user "$@"; }
start_user_service() {
    nas loginctl enable-linger bob
    until bob_systemctl is-system-running --wait; do sleep 0.2; done
    bob_systemctl enable --now p2p-node
}

# own COMMAND...: runs a p2p-node command as the user cy, whose data directory has a name that needs escaping
own_data='/home/cy/my "node" 5%h $HOME'
own() { as cy env XDG_RUNTIME_DIR="/run/user/$cy" P2P_NODE_DATA_DIR="$own_data" p2p-node "$@"; }
log_in_again() { nas systemctl restart "user@$cy"; }
first_run() {
    local own_data=/home/cy/opened link
    check "the menu has an entry" nas grep -qx 'Exec=p2p-node open' /usr/share/applications/p2p-node.desktop
    link=$(own open --quiet)
    check "open asks a new machine for its network" nsenter --net --target "$leader" \
        curl -fsS --noproxy '*' -H "Authorization: Bearer ${link#*token=}" -H 'Content-Type: application/json' \
        -d '{"network":"new","start_at_login":true}' "${link%/login*}/api/v1/first-network"
    check "the service takes that address over" test "$(own open --quiet)" = "$link"
    check "stop ends it" own stop
    log_in_again
    eventually "and the next login starts it" own status
    check "until it is uninstalled" own service uninstall
}
login_service() {
    nas adduser --quiet --disabled-password --gecos '' cy
    cy=$(nas id -u cy)
    check "service install needs a login" exits_with 1 'your own login session' own service install
    nas loginctl enable-linger cy
    nas systemctl start "user@$cy"
    own daemon --label air --replicas 2 --no-mdns >/dev/null 2>&1 &
    eventually "a user starts a daemon by hand" own status
    check "service install replaces it" prints 'light machine holds no copies' own service install --role light
    wait $!
    check "with its options" prints '"label":"air".*"factor":2.*"role":"light"' own status --json
    check "stop ends it" own stop
    check "until the next login" exits_with 3 '' own status
    nas mv "$own_data" /home/cy/unmounted
    check "it founds no network on an unmounted disk" exits_with 2 'not mounted' own service install
    nas mv /home/cy/unmounted "$own_data"
    log_in_again
    eventually "which starts it" own status
    check "service uninstall ends that" own service uninstall
    log_in_again
    check "for good" exits_with 3 '' own status
    first_run
    nas loginctl disable-linger cy
    check "the system's service is not stopped by a user" exits_with 6 'systemctl stop' as ann p2p-node stop
}

network() {
    P2P_NODE_JOIN=$(as ann p2p-node network code 2>"$work/output") \
        laptop daemon --http off --capacity 200MiB >"$work/laptop/ready" 2>"$work/laptop/log" &
    eventually "a second machine joins with the network's code" grep -q '^ready' "$work/laptop/ready"
    as ann mkdir letters
    echo "Dear all" | as ann tee letters/letter.txt >"$work/output"
    eventually "the machines connect" prints '"known_peers":1' as ann p2p-node --json status
    check "a folder is added" as ann p2p-node add --name letters letters
    eventually "the second machine gets it" has_letter laptop
}

# access_of FILE: prints the group and ACL of FILE in the service's synced folder
access_of() { getfacl -np "/proc/$leader/root/srv/Family/$1" | sed 1,2d; }
# Ids other than the service's own are unmapped under PrivateUsers, so the service cannot name them.
access_lists() {
    local here=/proc/$leader/root/srv/Family there=$work/laptop/Family
    echo old | tee "$there/grouped" "$there/listed" >"$work/output"
    eventually "files arrive" nas grep -q old /srv/Family/listed
    eventually "both of them" nas grep -q old /srv/Family/grouped
    chgrp 2001 "$here/grouped"
    setfacl -m u:2002:--- "$here/listed"
    setfacl -m d:u:2003:rw "$here/Tax"
    echo new | tee "$there/grouped" "$there/listed" "$there/Tax/return" >"$work/output"
    eventually "a file arrives under a default ACL that names another user" nas grep -q new /srv/Family/Tax/return
    check "and inherits that ACL" prints '^user:2003:rw' access_of Tax/return
    eventually "new content arrives in a file of another group" nas grep -q new /srv/Family/grouped
    check "which gives the service's group no access" prints '^group::---' access_of grouped
    eventually "new content arrives in a file whose ACL denies a user" nas grep -q new /srv/Family/listed
    check "who still cannot read it" exits_with 1 denied \
        nas setpriv --reuid 2002 --regid 2002 --clear-groups cat /srv/Family/listed
}

shared_folder() {
    mkdir -p "$work/laptop/Family"
    mkdir -m 775 "$work/laptop/Family/Tax"
    check "the second machine syncs a folder" laptop sync --two-way "$work/laptop/Family"
    nas install -d -o p2p-node -g p2p-node -m 2775 /srv/Family
    nas mkdir -p /run/systemd/system/p2p-node.service.d
    printf '[Service]\nReadWritePaths=/srv/Family\n' |
        nas tee /run/systemd/system/p2p-node.service.d/folder.conf >"$work/output"
    nas systemctl daemon-reload
    nas systemctl restart p2p-node
    check "the service syncs it into a folder of its group" nas p2p-node sync --two-way /srv/Family
    eventually "where the group may write into a subfolder" as ann touch /srv/Family/Tax/receipt
    access_lists
    check "the service stops syncing it" nas p2p-node sync --stop /srv/Family
    check "and so does the second machine" laptop sync --stop "$work/laptop/Family"
}

# plug_in: mounts a disk after the service has started, as a desktop or an automounter does
plug_in() { nas mount --bind /srv/usb /media/usb; }
backing_up() {
    nas mkdir /media/usb
    nas install -d -o p2p-node -g p2p-node /srv/usb
    plug_in
    check "a member of the group cannot add a backup" \
        exits_with 6 'own user' as ann p2p-node backup add usb /media/usb/backup
    check "root adds one" prints 'Password' nas p2p-node backup add usb /media/usb/backup
    check "the service writes it" prints 'can be unplugged' as ann p2p-node backup run usb
    check "its disk is unmounted" nas umount /media/usb
    check "a run then says so" exits_with 4 'not plugged in' as ann p2p-node backup run usb
    check "a file is added meanwhile" as ann p2p-node add --name letter letters/letter.txt
    local before
    before=$(count_snapshots)
    plug_in
    eventually "the service writes it when the disk is back" has_more_snapshots "$before"
    check "and reads it back" prints 'is intact' as ann p2p-node backup verify usb
    check "root ends the backup" nas p2p-node backup rm usb
    nas umount /media/usb
    nas rm -r /srv/usb
}
count_snapshots() { nas ls /srv/usb/backup/snapshots | wc -l; }
has_more_snapshots() { (($(count_snapshots) > $1)); }

thumbnails() {
    local tool file
    for tool in ffmpeg heif-convert heif-enc curl; do
        command -v "$tool" >/dev/null || { echo "skipped: thumbnails need $tool" && return; }
    done
    # Copying the host's programs and their libraries saves installing 400 MB. Debian's own libraries are
    # preferred, because the container's loader does not search the directories that the host has added.
    for tool in "$(command -v ffmpeg)" "$(command -v heif-convert)" /usr/lib/*/libheif/plugins/*.so; do
        [[ -e $tool ]] || continue
        for file in "$tool" $(LD_LIBRARY_PATH=/lib/$HOSTTYPE-linux-gnu ldd "$tool" | grep -o '/[^ ]*'); do
            [[ -e $root$file ]] || install -D "$file" "$root$file"
        done
    done
    mkdir "$root/srv/phone"
    ffmpeg -nostdin -v error -f lavfi -i testsrc -t 1 "$root/srv/phone/a.mp4" -frames:v 1 "$work/a.png"
    heif-enc -o "$root/srv/phone/a.heic" "$work/a.png" >"$work/output"
    for file in a.heic a.mp4; do
        check "the service makes a thumbnail of $file" has_thumbnail ann "$file"
        check "and so does a user's own" has_thumbnail bob "$file"
    done
}
# has_thumbnail USER FILE: USER's daemon stores FILE of /srv/phone, and serves its thumbnail
has_thumbnail() {
    local link
    as "$1" p2p-node add --replicas 1 --name "$2" "/srv/phone/$2" || return
    link=$(as "$1" p2p-node web | grep -o '^http://[^ ]*')
    nsenter --net --target "$leader" curl --silent --show-error --fail-with-body --noproxy '*' \
        --header "Authorization: Bearer ${link##*=}" "${link%/login*}/thumbnail/$2"
}

mounting() {
    # The mount needs only this program from the fuse3 package.
    install -m 4755 "$(command -v fusermount3)" "$root/usr/bin"
    as ann p2p-node mount Store >"$work/mounted" &
    eventually "a member of the group mounts the store" test -s "$work/mounted"
    check "and reads it" prints 'Dear all' as ann cat Store/letters/letter.txt
    check "and writes to it" as ann sh -c 'mkdir Store/replies && echo "Dear Ann" >Store/replies/reply.txt'
    check "the service has that file" prints 'Dear Ann' as ann p2p-node cat replies/reply.txt
    check "the member unmounts it" as ann fusermount3 -u Store
    check "which ends the command" wait $!
}

interruptions() {
    local before
    before=$(property MainPID)
    nas sh -c "kill -9 $before"
    eventually "the service restarts after kill -9" has_restarted "$before"
    check "and has its files" has_letter as ann p2p-node
}

mistakes() {
    nas systemctl stop p2p-node
    echo 'capactiy = "2TiB"' >"$work/disk/data/config.toml"
    check "an invalid setting fails the start" exits_with 1 '' nas systemctl start p2p-node
    check "without retries, and the status names the setting" prints 'capactiy' failed_status
    rm "$work/disk/data/config.toml"
    check "root cannot run the service's node" \
        exits_with 6 'systemctl' nas timeout 20 p2p-node daemon --data-dir /var/lib/p2p-node
    check "the service starts again" nas systemctl start p2p-node
}
# failed_status: prints the status of the service, which must have failed with no retry pending
failed_status() {
    property_is ActiveState failed && { nas systemctl status --no-pager p2p-node || [[ $? == 3 ]]; }
}

full_disk() {
    head -c 1G /dev/zero >"$work/disk/ballast" 2>/dev/null || true
    as ann sh -c 'head -c 20M /dev/urandom >film'
    check "a full disk refuses files" exits_with 6 '' as ann p2p-node add --replicas 1 film
    check "the service starts on a full disk" nas systemctl restart p2p-node
    check "and serves its files" has_letter as ann p2p-node
    rm "$work/disk/ballast"
    eventually "it accepts files when there is space again" as ann p2p-node add film
}

packages() {
    local before
    before=$(property MainPID)
    check "the package is upgraded while services run" \
        prints 'systemctl --user restart' nas sh -c 'dpkg -i /root/p2p-node_2_*.deb'
    check "a user's service restarts with the new program" bob_systemctl restart p2p-node
    check "the service restarts with the new program" has_restarted "$before"
    check "and has its files" has_letter as ann p2p-node
    check "the package is removed" nas dpkg --remove p2p-node
    check "the service has stopped" property_is ActiveState inactive
    check "and its data stays" nas test -e /var/lib/p2p-node/network.toml
    check "the package is installed again" nas sh -c 'dpkg -i /root/p2p-node_2_*.deb'
    check "the service is enabled and runs, as before" prints enabled nas systemctl is-enabled p2p-node
    eventually "and has its files" has_letter as ann p2p-node
}

missing_disk() {
    shut_down
    boot
    eventually "without its disk the service fails" property_is ActiveState failed
    check "and reports why" prints 'not mounted' failed_status
    check "no other network is created" nas test ! -e /var/lib/p2p-node/network.toml
    nas mount --bind /mnt/disk/data /var/lib/p2p-node
    check "with the disk it starts" nas systemctl start p2p-node
    eventually "and has its files" has_letter as ann p2p-node
}

new_identity() {
    check "the running service gets a new identity" prints '^12D3' nas p2p-node network new-identity
    check "and has its files" has_letter as ann p2p-node
}

purge() {
    check "a purge succeeds" prints 'keeps its data' nas dpkg --purge p2p-node
    check "and leaves the disk alone" test -e "$work/disk/data/network.toml"
    nas umount /var/lib/p2p-node
    # This time the machine joins a network before its first start.
    check "the package is installed after the purge" nas sh -c 'dpkg -i /root/p2p-node_2_*.deb'
    check "its service is not enabled" exits_with 1 disabled nas systemctl is-enabled p2p-node
    laptop network code 2>"$work/output" | check "root joins it to a network" nas p2p-node network join -
    check "it starts as another machine of the network" nas systemctl start p2p-node
    eventually "and has its files" has_letter as ann p2p-node
    check "a purge succeeds" nas dpkg --purge p2p-node
    check "and leaves nothing" \
        nas sh -c '[ -z "$(find / -xdev -name "*p2p-node*" ! -path "/root/*" ! -path "/home/*")" ]'
}

# A relative path refers to the caller's working directory.
[[ -z ${P2P_NODE-} ]] || P2P_NODE=$(realpath -- "$P2P_NODE")
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."
case ${1-} in
'') prepare ;;
fetch) fetch "$2" ;;
inside) inside "${@:2}" ;;
-h | --help) usage ;;
*) usage >&2 && exit 2 ;;
esac
