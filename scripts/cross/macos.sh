# shellcheck shell=bash disable=SC2154
# Generates a minimal macOS SDK for compiling and linking, because Apple's SDK is for Macs only. Part of targets.sh.
#
# A Mach-O program records which library each imported symbol comes from, and does not start if that library is wrong.
# Each framework's stub therefore lists only the symbols that the crates binding that framework declare. Any other
# symbol causes a link error.

oldest_macos=11.0

# write_stub FILE INSTALL_NAME: reads the symbols from standard input.
write_stub() {
    mkdir -p "${1%/*}"
    cat >"$1" <<STUB
--- !tapi-tbd
tbd-version: 4
targets: [ arm64-macos ]
install-name: '$2'
exports:
  - targets: [ arm64-macos ]
    symbols: [ $(sed 's/^/_/' | sort -u | paste -sd,) ]
...
STUB
}

# write_framework NAME [VERSION]
write_framework() {
    local directory=/System/Library/Frameworks/$1.framework
    write_stub "$SDKROOT$directory/$1.tbd" "$directory/Versions/${2:-A}/$1"
}

# symbols PREFIXES CRATES: prints the functions and statics with these prefixes that the crates declare. Both arguments
# are regular expressions. Reads `crate_directories`.
symbols() {
    grep -E "/($2)-[0-9][^/]*$" <<<"$crate_directories" |
        xargs -r -d '\n' grep -rhoE --include='*.rs' "\b(fn|static|static mut) k?($1)\w+" | sed 's/.* //'
}

write_macos_sdk() {
    local headers=$SDKROOT/usr/include/CommonCrypto
    mkdir -p "$headers" "$SDKROOT/usr/lib"
    # Zig lacks these two headers. `CCRandomGenerateBytes` itself is in libSystem.
    echo 'enum { kCCSuccess = 0 };' >"$headers/CommonCryptoError.h"
    echo 'int CCRandomGenerateBytes(void *bytes, unsigned long count);' >"$headers/CommonRandom.h"

    local library
    for library in System c m; do
        cp "${ZIG%/*}/lib/libc/darwin/libSystem.tbd" "$SDKROOT/usr/lib/lib$library.tbd"
    done
    # Some crates link these libraries, but the program calls nothing in them, so their stubs are empty.
    write_stub "$SDKROOT/usr/lib/libiconv.tbd" /usr/lib/libiconv.2.dylib </dev/null
    write_framework Foundation C </dev/null

    local crate_directories
    crate_directories=$(cargo metadata --locked --format-version 1 --filter-platform "$1" |
        grep -o '"manifest_path":"[^"]*' | sed 's/.*"//; s,/Cargo.toml$,,')
    symbols CF 'core-foundation-sys|objc2-core-foundation' | write_framework CoreFoundation
    symbols FSEvent objc2-core-services | write_framework CoreServices
    symbols 'Sec|SSL|CMS|Authorization' security-framework-sys | write_framework Security
    symbols SC 'system-configuration-sys|objc2-system-configuration' | write_framework SystemConfiguration
    symbols '(objc|class|ivar|method|object|property|protocol|sel)_' objc2 |
        write_stub "$SDKROOT/usr/lib/libobjc.tbd" /usr/lib/libobjc.A.dylib
    touch "$SDKROOT/complete"
}

set_up_macos_sdk() {
    export SDKROOT=$cross/MacOSX.sdk
    export MACOSX_DEPLOYMENT_TARGET=$oldest_macos
    if [[ Cargo.lock -nt $SDKROOT/complete || ${BASH_SOURCE[0]} -nt $SDKROOT/complete ]]; then
        write_macos_sdk "$1"
    fi
    # rust-lld also adds the ad-hoc code signature that ARM Macs require of every program.
    set_for_cargo "$1" LINKER rust-lld
}
