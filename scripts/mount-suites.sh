#!/usr/bin/env bash
# Runs third-party test suites and programs in the FUSE mount of a new daemon. Prints a line for each.

set -euo pipefail

usage() {
    cat <<'TEXT'
Usage: scripts/mount-suites.sh [pjdfstest] [fsx] [cargo] [ffmpeg]   (default: all)

P2P_NODE   the program to test (default: a new release build)
FSX_STEPS  the number of operations that fsx runs (default: 100000)
FSX_SEED   the random seed for fsx (default: 1)

pjdfstest and fsx are taken from PATH, or else installed in the target directory. pjdfstest needs root, and its build
needs libacl1-dev.

Exit codes: 0 passed, 1 a suite failed, 2 usage.
TEXT
}

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# need_crate NAME VERSION
need_crate() {
    command -v "$1" >/dev/null || cargo install --quiet --root "$tools" --version "$2" "$1"
}

# start COMMAND ARGUMENT...: runs a p2p-node command in the background, and waits for its first line
start() {
    : >"$work/ready"
    env -i PATH="$PATH" HOME="$work" "$program" --data-dir "$work/data" "$@" >"$work/ready" 2>>"$work/log" &
    until [[ -s $work/ready ]]; do
        kill -0 $! 2>/dev/null || fail "$1 did not start"
        sleep 0.1
    done
}

mount_store() {
    start mount "$store"
    mounter=$!
}

# remount: makes later reads come from the store, and not from the kernel's cache
remount() {
    kill "$mounter"
    wait "$mounter" || fail "mount ended with exit code $?"
    mount_store
}

clean_up() {
    [[ $? == 0 ]] || tail -n 20 "$work/log" >&2
    fusermount3 -uz "$store" 2>/dev/null || true
    jobs -p | xargs -r kill 2>/dev/null || true
    wait
    rm -rf --one-file-system "$work"
}

suite_pjdfstest() {
    local report=$work/pjdfstest.out expected=tests/fixtures/pjdfstest-expected.txt
    [[ $(id -u) == 0 ]] || fail "pjdfstest needs root"
    need_crate pjdfstest 0.2.2
    cat >"$work/pjdfstest.toml" <<TOML
[features]
rename_ctime = {}
utime_now = {}
utimensat = {}
[settings]
naptime = 0.02
[dummy_auth]
entries = [["bin", "$(id -gn bin)"], ["daemon", "$(id -gn daemon)"]]
TOML
    NO_COLOR=1 RUST_BACKTRACE=0 pjdfstest -c "$work/pjdfstest.toml" -p "$1" >"$report" 2>&1 || true
    grep -q '^Summary' "$report" || fail "pjdfstest did not finish: $(tail "$report")"
    sed -n 's/ 0 expected failures,//; s/^Summary/pjdfstest/p' "$report"
    awk '
        NR == FNR { if (/^[a-z]/) listed[$1]; next }
        /^[a-z0-9_]+::/ {
            is_new = $2 == "FAILED" && !($1 in listed)
            if ($2 == "FAILED") delete listed[$1]
        }
        is_new { print; differs = 1 }
        END {
            for (test in listed) { print test, "is listed, but did not fail"; differs = 1 }
            exit differs
        }' "$expected" "$report" || fail "the failures differ from $expected"
    echo "pjdfstest: the failures are those of $expected"
}

suite_fsx() {
    local steps=${FSX_STEPS:-100000} sum
    need_crate fsx 0.3.2
    # The file spans three chunks. Each save stores whole chunks again, so operations that save get lower weights than
    # reads and writes, whose weight is 10.
    cat >"$work/fsx.toml" <<'TOML'
flen = 2500000
[weights]
mapwrite = 1
truncate = 1
close_open = 0.5
fsync = 0.25
fdatasync = 0.25
invalidate = 1
posix_fadvise = 1
TOML
    fsx -f "$work/fsx.toml" -N "$steps" -S "${FSX_SEED:-1}" -P "$work" "$1/file" >"$work/fsx.out" 2>&1 ||
        fail "fsx: $(head -n 20 "$work/fsx.out" && tail -n 40 "$work/fsx.out")"
    sum=$(cksum <"$1/file")
    remount
    [[ $(cksum <"$1/file") == "$sum" ]] || fail "fsx's file differs in a new mount"
    echo "fsx: $steps steps passed"
}

# build CRATE
build() {
    cargo build --offline --color never --manifest-path "$1/Cargo.toml" --target-dir "$1/target" 2>"$work/cargo.out" ||
        fail "cargo: $(cat "$work/cargo.out")"
}

suite_cargo() {
    mkdir "$1/src"
    printf '[package]\nname = "hello"\nedition = "2021"\n[workspace]\n' >"$1/Cargo.toml"
    echo 'fn main() { println!("cargo:rustc-env=WORD=hello"); }' >"$1/build.rs"
    echo 'pub const WORD: &str = env!("WORD");' >"$1/src/lib.rs"
    echo 'fn main() { println!("{}", hello::WORD); }' >"$1/src/main.rs"
    build "$1"
    remount
    build "$1"
    if grep Compiling "$work/cargo.out"; then fail "the second build compiled again"; fi
    [[ $("$1/target/debug/hello") == hello ]] || fail "the built program does not run"
    echo "cargo: the program runs, and the second build compiled nothing"
}

# frames FILM SECOND: prints the checksums of three frames
frames() { ffmpeg -nostdin -v error -ss "$2" -i "$1" -frames:v 3 -f framemd5 - | grep -v '^#'; }

suite_ffmpeg() {
    local second expected seconds=(50 3 31.5 59 12 0)
    command -v ffmpeg >/dev/null || fail "ffmpeg is not installed"
    ffmpeg -nostdin -v error -f lavfi -i testsrc2=duration=60:size=640x360 -c:v mpeg4 -q:v 1 "$work/film.mp4"
    cp "$work/film.mp4" "$1"
    remount
    for second in "${seconds[@]}"; do
        expected=$(frames "$work/film.mp4" "$second")
        [[ $(frames "$1/film.mp4" "$second") == "$expected" ]] || fail "the frames at $second s differ"
    done
    echo "ffmpeg: ${#seconds[@]} seeks gave the frames of the local copy"
}

(($#)) || set -- pjdfstest fsx cargo ffmpeg
for suite; do
    case $suite in
    pjdfstest | fsx | cargo | ffmpeg) ;;
    -h | --help) usage && exit ;;
    *) usage >&2 && exit 2 ;;
    esac
done

# A relative path refers to the caller's working directory.
program=${P2P_NODE:+$(realpath -- "$P2P_NODE")}
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."
target=$(realpath -m -- "${CARGO_TARGET_DIR:-target}")
if [[ -z $program ]]; then
    cargo build --release --locked -p p2p-node
    program=$target/release/p2p-node
fi
tools=$target/mount-suites
PATH=$PATH:$tools/bin

work=$(mktemp -d)
store=$work/Store
trap clean_up EXIT
# fsx stores many GiB, so the grace period is short enough to free the space during the run.
start daemon --listen /ip4/127.0.0.1/tcp/0 --no-mdns --http off --desktop-alerts=false --replicas 1 --gc-grace 1m
mount_store
for suite; do
    mkdir "$store/$suite"
    "suite_$suite" "$store/$suite"
done
