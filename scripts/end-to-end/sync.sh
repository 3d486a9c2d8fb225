# shellcheck shell=bash
# Steps that sync folders. The guest and desk share the two-way folder Shared. Part of end-to-end.sh.

converge() { wait_for "$1" same_trees guest/Shared desk/Shared; }

# Scans a machine's folder now. Two exit codes are tolerated: 5 means that a copy is late, and 7 that a file was
# skipped, such as a link on Windows.
scan() {
    on "$1" sync "$1/Shared" >output 2>&1 || [[ $? == [57] ]] || fail "sync on $1: $(cat output)"
}

sync_one_way() {
    make_tree guest/Music
    quietly on guest sync guest/Music
    echo second >guest/Music/notes.txt
    wait_for "the edit to be saved" prints second on desk cat Music/notes.txt
    quietly on desk get Music desk/Music
    same_trees guest/Music desk/Music
    quietly on guest sync --stop guest/Music
    ok "a one-way folder saves an edit by itself"
}

sync_two_way() {
    make_tree guest/Shared
    quietly on guest sync --two-way guest/Shared
    wait_for "the name to reach desk" on desk stat Shared
    quietly on desk sync --two-way desk/Shared
    converge "the first sync"
    echo 'from desk' >desk/Shared/notes.txt
    wait_for "desk's edit" has guest/Shared/notes.txt 'from desk'
    echo 'from guest' >guest/Shared/old/deep/letter.txt
    wait_for "the guest's edit" has desk/Shared/old/deep/letter.txt 'from guest'
    ok "two-way: edits arrive unprompted in both directions, also from an old subfolder"
}

# write_batch MACHINE NAME: writes test files into the machine's folder. A copy is kept in `expected`, because the two
# folders would still be equal if both lost the same file.
write_batch() {
    local number
    mkdir -p "expected/$2"
    for number in {1..40}; do echo "$2 $number" >"expected/$2/$number"; done
    random_file "expected/$2/large" 12000
    cp -R "expected/$2" "$1/Shared"
}

data_kibibytes() { { du -sk "$1/data" 2>/dev/null || true; } | cut -f1; }

# is_storing MACHINE KIBIBYTES_BEFORE
is_storing() { (($(data_kibibytes "$1") > $2 + 1024)); }

# kill_in_transfer VICTIM OTHER MOMENT: writes files on both machines, then kills and restarts VICTIM. MOMENT is
# "storing" (while it stores chunks) or "writing" (while it writes files).
kill_in_transfer() {
    local before
    before=$(data_kibibytes "$1")
    write_batch "$1" "from-$1-$3"
    write_batch "$2" "to-$1-$3"
    case $3 in
    storing) pause=0.01 wait_for "$1 to store chunks" is_storing "$1" "$before" ;;
    writing) pause=0.01 wait_for "$1 to write files" test -e "$1/Shared/to-$1-$3" ;;
    esac
    kill_daemon "$1"
    start_daemon "$1"
}

sync_through_kills() {
    local moment batch
    for moment in storing writing; do
        kill_in_transfer guest desk "$moment"
        kill_in_transfer desk guest "$moment"
    done
    converge "the folders to agree after the kills"
    for batch in expected/*; do same_trees "$batch" "guest/Shared/${batch#*/}"; done
    ok "two-way: four kills during transfers lose no file and make no conflict"
}

# both_survive PREFIX: whether each folder has both machines' edits, in files whose names begin with PREFIX.
both_survive() {
    local machine
    for machine in guest desk; do
        grep 'edited on guest' "$machine/Shared/$1"* || return
        grep 'edited on desk' "$machine/Shared/$1"* || return
    done
}

sync_conflict() {
    kill_daemon guest
    echo 'edited on guest' >guest/Shared/notes.txt
    echo 'edited on desk' >desk/Shared/notes.txt
    wait_for "desk's edit to be saved" prints 'edited on desk' on nas cat Shared/notes.txt
    start_daemon guest
    wait_for "both contents" both_survive notes
    converge "the conflict copy"
    quietly prints notes.txt on guest conflicts
    rm guest/Shared/notes*conflict*
    converge "the end of the conflict"
    ok "two-way: a conflict keeps both contents"
}

sync_rename_and_deletion() {
    mv guest/Shared/old guest/Shared/renamed
    rm guest/Shared/nothing
    mv desk/Shared/many desk/Shared/moved
    rm desk/Shared/film.bin
    converge "renames and deletions"
    has desk/Shared/renamed/deep/letter.txt 'from guest'
    has guest/Shared/moved/30 30
    local gone
    for gone in old nothing many film.bin; do [[ ! -e desk/Shared/$gone ]] || fail "$gone has come back"; done
    ok "two-way: renamed folders and deletions arrive in both directions"
}

# git_on MACHINE ARGUMENT...
git_on() {
    GIT_CONFIG_NOSYSTEM=1 GIT_CONFIG_GLOBAL=/dev/null \
        git -C "$1/Shared/code" -c user.name=Story -c user.email=story@example.org "${@:2}"
}

sync_git_repository() {
    local machine
    mkdir desk/Shared/code
    quietly git_on desk init --template=
    git_on desk config story.origin desk
    for machine in desk guest desk; do
        echo "$machine" >>"$machine/Shared/code/file"
        quietly git_on "$machine" add file
        quietly git_on "$machine" commit -m "On $machine"
        converge "the commit on $machine"
    done
    quietly git_on guest fsck --strict
    prints 3 git_on guest rev-list --count HEAD
    prints desk git_on guest config story.origin
    prints true git_on desk config core.filemode
    ok "two-way: a git repository takes commits on both machines"
}

versions() {
    on guest history --json Shared
    on desk history --json Shared
}

scan_both_twice() {
    local machine
    for machine in guest desk guest desk; do scan "$machine"; done
}

# Checks that sync settles. Machines that kept undoing each other's changes would create a version at every scan.
come_to_rest() {
    local before after
    scan_both_twice
    before=$(versions | cut -d, -f1-3 | sort -u)
    kill_daemon guest
    start_daemon guest
    scan_both_twice
    after=$(versions | cut -d, -f1-3 | sort -u)
    [[ $after == "$before" ]] || fail "versions appear without an edit: $(on desk history Shared)"
    ok "two-way: a restart and further scans make no version"
}
