#!/usr/bin/env bash
# Runs the end-to-end test with three daemons on loopback. The "guest" is the program under test, and joins two others.
#
#   scripts/end-to-end.sh [OPTION...] [RUNNER...] PROGRAM    e.g. --host ./p2p-node wine64 p2p-node.exe
#
#   --host PROGRAM    the program that the two other machines, "desk" and "nas", run (default: PROGRAM)
#   --short           only join, add and get
#   --cipher NAME     the cipher that the guest must prefer
#   --service         on Windows, also install and remove the user's service; use a disposable account or Wine prefix
#   --keep            keep the files and logs
#
# Needs curl, git and restic. Also runs in Git Bash, and in the bash 3.2 of macOS. Exit codes: 0 ok, 1 failed, 2 usage.

set -Eeuo pipefail

usage() {
    sed -n '2,12s/^# \{0,1\}//p' "$0" >&2
    exit "$1"
}

absolute() {
    echo "$(cd -- "$(dirname -- "$1")" && pwd)/${1##*/}"
}

host=
cipher=
short=false
service=false
keep=false
while [[ ${1-} == -* ]]; do
    case $1 in
    --host | --cipher)
        (($# > 1)) || usage 2
        printf -v "${1#--}" %s "$2"
        shift
        ;;
    --short) short=true ;;
    --service) service=true ;;
    --keep) keep=true ;;
    -h | --help) usage 0 ;;
    *) usage 2 ;;
    esac
    shift
done
(($# > 0)) || usage 2
runner=()
while (($# > 1)); do
    runner+=("$1")
    shift
done
guest=$(absolute "$1")
host=$(absolute "${host:-$1}")

cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."
source scripts/end-to-end/machines.sh
source scripts/end-to-end/files.sh
source scripts/end-to-end/sync.sh
source scripts/end-to-end/windows.sh

enter_scratch_directory
join_network
add_files
get_files
$short && exit
use_dashboard
use_webdav
use_restic
sync_one_way
sync_two_way
sync_through_kills
sync_conflict
sync_rename_and_deletion
sync_git_repository
if [[ $guest == *.exe ]]; then
    sync_case_renames
    sync_long_path
    sync_open_file
    sync_reserved_names
    sync_modes_and_links
    sync_junction
fi
come_to_rest
check_notices
stop_guest
if $service && [[ $guest == *.exe ]]; then use_service; fi
