# shellcheck shell=bash
# Sets up a Wine prefix in which Rust programs run. Part of targets.sh.

# set_up_wine PREFIX: sets `wine` to the Wine executable, and exports Wine's environment variables.
set_up_wine() {
    # Debian's `wine` is a script that complains about missing 32-bit libraries.
    wine=$(PATH=/usr/lib/wine:$PATH type -P wine64 || type -P wine) ||
        missing "Wine is missing (on Debian: apt install wine wine64)"
    export WINEPREFIX=$1
    export WINEDEBUG=-all
    # Stops Wine from offering to download .NET or a browser engine, and from adding entries to the desktop's menu.
    export WINEDLLOVERRIDES='mscoree,mshtml=;winemenubuilder.exe=d'
    # Wine decodes file names according to the locale.
    export LC_ALL=C.UTF-8
    [[ -e $WINEPREFIX/complete ]] && return

    "$wine" winecfg -v win10 >"$WINEPREFIX.log" 2>&1 || missing "Wine does not start (see $WINEPREFIX.log)"
    local library=$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll
    [[ -e $library ]] || x86_64-w64-mingw32-gcc -shared -O2 -o "$library" scripts/cross/bcryptprimitives.c -ladvapi32
    touch "$WINEPREFIX/complete"
}
