# shellcheck shell=bash disable=SC2154
# Steps for a Windows guest: its file names, open files, junctions and service. Part of end-to-end.sh.

windows() { (exec_as_guest "$@"); }

# lists DIRECTORY NAMES: succeeds if DIRECTORY contains exactly NAMES. Unlike `test -e` on Windows, it is
# case-sensitive.
lists() {
    local names
    # shellcheck disable=SC2012
    names=$(LC_ALL=C ls "$1" | paste -sd ' ' -)
    echo "$1 has: $names"
    [[ $names == "$2" ]]
}

sync_case_renames() {
    mkdir -p desk/Shared/case/folder
    echo text >desk/Shared/case/file
    echo text >desk/Shared/case/folder/inside
    converge "the files to rename"
    mv desk/Shared/case/{file,File}
    mv desk/Shared/case/{folder,Folder}
    wait_for "desk's renames" lists guest/Shared/case 'File Folder'
    mv guest/Shared/case/{File,FILE}
    mv guest/Shared/case/{Folder,FOLDER}
    wait_for "the guest's renames" lists desk/Shared/case 'FILE FOLDER'
    converge "the renamed files"
    has desk/Shared/case/FOLDER/inside text
    ok "Windows: a rename that changes only the case arrives in both directions"
}

sync_long_path() {
    local path
    path=Shared/$(printf '%0100d/%0100d/%0100d' 1 2 3)
    mkdir -p "desk/$path"
    echo first >"desk/$path/file"
    wait_for "the long path" has "guest/$path/file" first
    echo second >"guest/$path/file"
    wait_for "the edit at the long path" has "desk/$path/file" second
    ok "Windows: a path of over 300 characters syncs in both directions"
}

# Keeps held.txt open in cmd until the file `release` exists, and only then writes through that handle.
hold_file() {
    printf '%s\r\n' '@echo off' 'call :hold >>guest\Shared\held.txt' 'exit' \
        ':hold' 'mkdir holding' 'set /p line=' 'echo edited on guest' >hold.bat
    {
        until [[ -e release ]]; do sleep 0.1; done
        echo go
    } | windows cmd /c '.\hold.bat'
}

sync_open_file() {
    echo first >desk/Shared/held.txt
    converge "the file to hold"
    hold_file >hold.log 2>&1 &
    local holder=$!
    wait_for "cmd to open the file" test -e holding
    echo 'edited on desk' >desk/Shared/held.txt
    wait_for "desk's edit to be saved" prints 'edited on desk' on guest cat Shared/held.txt
    echo later >desk/Shared/later.txt
    wait_for "other files to go on" has guest/Shared/later.txt later
    touch release
    wait "$holder"
    wait_for "both contents of the held file" both_survive held
    converge "the held file"
    ok "Windows: a file that is held open while the host edits it keeps both contents"
}

# write_on_desk PATH TEXT: creates a file on desk. A Windows host cannot create reserved names on disk, so it uploads
# the file over WebDAV instead.
write_on_desk() {
    echo "$2" >upload
    if [[ $host == *.exe ]]; then quietly dav desk "Shared/$1" --upload-file upload; else cp upload "desk/Shared/$1"; fi
}

sync_reserved_names() {
    local name file
    local names=(CON README Readme a:b dot.)
    mkdir desk/Shared/names
    converge "the folder for the names"
    for name in "${names[@]}"; do write_on_desk "names/$name" "$name"; done
    wait_for "the stand-ins" lists guest/Shared/names 'CON_ README Readme (2) a_b dot_'
    for file in guest/Shared/names/*; do echo edited >>"$file"; done
    for name in "${names[@]}"; do
        wait_for "the edit of $name" prints "$name"$'\nedited' on desk cat "Shared/names/$name"
    done
    prints a:b on guest cat '.\guest\Shared\NAMES\a_b'
    prints Readme on guest cat 'Shared\names\Readme'
    scan desk
    [[ $host == *.exe ]] || quietly lists desk/Shared/names "${names[*]}"
    ok "Windows: ${names[*]} arrive, with stand-ins whose edits return under the real names"
}

sync_modes_and_links() {
    if [[ $host == *.exe ]]; then
        echo "skipped: modes and symbolic links need a Unix host"
        return
    fi
    mkdir unix
    echo first >unix/script
    chmod 750 unix/script
    ln -s script unix/link
    mv unix desk/Shared
    wait_for "the script" has guest/Shared/unix/script first
    echo second >guest/Shared/unix/script
    wait_for "the edited script" has desk/Shared/unix/script second
    scan_both_twice
    prints -rwxr-x--- ls -l desk/Shared/unix/script
    prints script readlink desk/Shared/unix/link
    quietly lists desk/Shared/unix 'link script'
    ok "Windows: an edited program keeps its mode on the host, and a symbolic link stays"
}

sync_junction() {
    mkdir outside
    echo private >outside/file
    windows cmd /c mklink /J 'guest\Shared\junction' outside >output 2>&1 || true
    if [[ ! -e guest/Shared/junction/file ]]; then
        ((${#runner[@]} > 0)) || fail "mklink: $(cat output)"
        # Wine 8 cannot create junctions, but it presents a host's symbolic link as a reparse point.
        rm -df guest/Shared/junction
        ln -s ../../outside guest/Shared/junction
    fi
    scan_both_twice
    [[ ! -e desk/Shared/junction ]] || fail "the junction was synced"
    has guest/Shared/junction/file private
    ok "Windows: a junction is neither followed nor removed"
}

starts_at_login() { prints p2p-node windows reg query 'HKCU\Software\Microsoft\Windows\CurrentVersion\Run'; }

has_no_daemon() {
    local code=0
    on guest status || code=$?
    ((code == 3))
}

use_service() {
    if starts_at_login 2>/dev/null; then fail "this user has a service already"; fi
    # The config file keeps the service on loopback even if it fails to inherit the daemon's options.
    printf '%s\n' 'listen = ["/ip4/127.0.0.1/tcp/0"]' 'no-mdns = true' 'http = "off"' >guest/data/config.toml
    start_daemon guest
    touch service-installed
    quietly on guest service install --role full
    wait "$(cat guest/pid)"
    rm guest/pid
    starts_at_login
    echo served >desk/Shared/later.txt
    wait_for "the service to sync" has guest/Shared/later.txt served
    quietly on guest service uninstall
    rm service-installed
    wait_for "the service to stop" has_no_daemon
    if starts_at_login 2>/dev/null; then fail "the service still starts at login"; fi
    ok "Windows: service install replaces the daemon and registers it for login; uninstall ends both"
}
