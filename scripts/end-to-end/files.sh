# shellcheck shell=bash
# Steps that store and fetch files: by command, dashboard, WebDAV and restic. Part of end-to-end.sh.

make_tree() {
    local number
    mkdir -p "$1/old/deep" "$1/empty" "$1/many"
    echo first >"$1/notes.txt"
    echo first >"$1/old/deep/letter.txt"
    printf 'two\r\nendings\n' >"$1/Grüße 日本.txt"
    : >"$1/nothing"
    random_file "$1/film.bin" 5000
    for number in {1..30}; do echo "$number" >"$1/many/$number"; done
}

# Compares two trees. Git's `config` is excluded, because its settings for modes, links and case differ per machine.
same_trees() { diff -r -q -x .p2p-sync -x config "$1" "$2"; }

# check_cid ARGUMENT...: adds on the guest, and compares with the CID that the host computes.
check_cid() {
    local added expected
    added=$(on guest add -q "$@")
    expected=$(on desk add -q --only-hash "$@")
    [[ -n $added && $added == "$expected" ]] || fail "add $*: the guest has $added, the host $expected"
}

add_files() {
    make_tree guest/tree
    check_cid guest/tree/film.bin
    check_cid guest/tree
    check_cid --chunker fastcdc guest/tree
    quietly on guest add --encrypt --name secret guest/tree
    wait_for "the name to reach desk" on desk stat secret
    quietly on desk get secret desk/secret
    same_trees guest/tree desk/secret
    ok "add gives the host's CIDs with both chunkers, and the host reads an encrypted tree"
}

get_files() {
    make_tree desk/papers
    quietly on desk add --name papers desk/papers
    wait_for "the name to reach the guest" on guest stat papers
    quietly on guest get papers guest/papers
    same_trees desk/papers guest/papers
    on guest cat papers/film.bin | cmp - desk/papers/film.bin

    echo second >desk/papers/notes.txt
    rm -r desk/papers/old
    quietly on desk add --name papers desk/papers
    wait_for "version 2 to reach the guest" prints second on guest cat papers/notes.txt
    quietly on guest get papers guest/papers
    same_trees desk/papers guest/papers

    echo mine >guest/papers/notes.txt
    if on guest get papers guest/papers >output 2>&1; then fail "get did not refuse an edited folder"; fi
    quietly on guest get --force papers guest/papers
    same_trees desk/papers guest/papers
    has guest/papers.replaced/notes.txt mine
    ok "get writes a tree, updates it, and moves an edit aside only with --force"
}

# request MACHINE PATH [CURL_OPTION...]
request() { curl --silent --show-error --fail --max-time 120 "${@:3}" "http://$(http_address "$1")/$2"; }

# dav MACHINE PATH [CURL_OPTION...]
dav() { request "$1" "dav/$2" --user "me:$(on "$1" web -q --password)" "${@:3}"; }

use_dashboard() {
    local login
    login="Authorization: Bearer $(on guest web -q --password api)"
    prints '<title>p2p-node' request guest '' --header "$login"
    prints notes.txt request guest 'api/v1/browse?reference=papers' --header "$login"
    request guest content/papers/film.bin --header "$login" | cmp - desk/papers/film.bin
    if request guest api/v1/status >output 2>&1; then fail "the dashboard answers without its token"; fi
    ok "the dashboard serves its page, a listing and a file"
}

use_webdav() {
    random_file upload 2500
    quietly dav guest Drive --request MKCOL
    quietly dav guest Drive/upload --upload-file upload
    dav guest Drive/upload | cmp - upload
    wait_for "the upload to reach desk" on desk stat Drive/upload
    on desk cat Drive/upload | cmp - upload
    ok "a file that is put over WebDAV comes back, and reaches the host"
}

use_restic() {
    RESTIC_REPOSITORY=rest:http://restic:$(on guest web -q --password restic)@$(http_address guest)/restic/backup
    export RESTIC_REPOSITORY RESTIC_PASSWORD=story
    quietly restic --no-cache init
    quietly restic --no-cache backup guest/tree
    quietly restic --no-cache restore latest --target restored
    same_trees guest/tree restored/guest/tree
    ok "restic backs up and restores"
}
