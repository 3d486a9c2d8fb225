# shellcheck shell=bash
# Checks that a linked program depends on nothing that the target system may lack. Part of platforms.sh.

fail() {
    echo "${0##*/}: failed: $*" >&2
    exit 1
}

# inspect_elf PROGRAM LARGEST_PAGE
inspect_elf() {
    local headers alignment
    headers=$(readelf --wide --program-headers --dynamic "$1")
    if grep -E 'INTERP|NEEDED' <<<"$headers"; then fail "$1 is not static"; fi
    while read -r alignment; do
        ((alignment >= $2)) || fail "$1 has a segment that is aligned to $alignment"
    done < <(awk '$1 == "LOAD" { print $NF }' <<<"$headers")
    echo "ok: static, with segments aligned to $2 bytes"
}

inspect_pe() {
    local libraries
    libraries=$(x86_64-w64-mingw32-objdump -p "$1" | sed -n 's/.*DLL Name: //p' | sort -fu)
    if grep -i '^lib' <<<"$libraries"; then fail "$1 needs libraries of MinGW"; fi
    echo "ok: imports only from Windows: ${libraries//$'\n'/ }"
}

inspect_mach_o() {
    local headers libraries
    need llvm-objdump llvm
    headers=$(llvm-objdump --macho --private-headers "$1")
    grep -q 'ARM64 .* EXECUTE .* NOUNDEFS .* TWOLEVEL' <<<"$headers" || fail "$1 is not a fully linked ARM64 program"
    grep -q LC_CODE_SIGNATURE <<<"$headers" || fail "$1 has no signature"
    libraries=$(awk '$1 == "name" { print $2 }' <<<"$headers" | sort -u)
    if grep -vE '^/(usr/lib|System/Library)/' <<<"$libraries"; then fail "$1 needs libraries that macOS lacks"; fi
    echo "ok: linked and signed ad hoc, not run; loads $(xargs basename -a <<<"$libraries" | xargs)"
}
