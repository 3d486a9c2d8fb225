#!/usr/bin/env bash
# Runs the soak tests, which take hours, with new random seeds. A failure prints the command that reproduces it.
# Exit codes: 0 all passed, 1 a test failed or a tool is missing, 2 usage.

set -euo pipefail

usage() {
    cat <<'TEXT'
Usage: scripts/soak.sh [--seed S] [--minutes M] [TEST...]

  --seed S      the first seed (default: a random one, which is printed)
  --minutes M   the length of each test, in minutes on a slow core (default 30)

Soak tests (default: all):
  model         checks whole nodes against the invariants of the file system
  simulator     simulates the repair loops of networks through days of faults
  properties    the protocol's property tests
  chaos         random faults among real daemons; with root, on real links and disks
  longest       simulated years, each fault of a backup, and more browsers; needs root; ignores --seed and --minutes
  clients       the current versions of nextcloudcmd, restic and rclone; needs root; ignores --seed and --minutes
  upgrade       upgrades a household from the last release, which it builds; ignores --seed and --minutes
  library       builds and runs a new crate that depends on the library; ignores --seed and --minutes
  fuzz          fuzzes every decoder; needs a nightly toolchain and cargo-fuzz
  systems       the release files under Wine and qemu, as scripts/platforms.sh runs them; ignores --seed and --minutes
TEXT
}

refuse() {
    echo "soak: $*" >&2
    exit 2
}

seed=$((RANDOM * 32768 + RANDOM + 1))
minutes=30
trials=()
while (($# > 0)); do
    case $1 in
    -h | --help) usage && exit 0 ;;
    --seed | --minutes)
        # libFuzzer's seed has 32 bits, and 0 would make it choose its own seed.
        if ! [[ ${2-} =~ ^[1-9][0-9]{0,9}$ ]] || (($2 > 2000000000)); then
            refuse "$1 takes a number from 1 to 2000000000"
        fi
        printf -v "${1#--}" %s "$2"
        shift
        ;;
    model | simulator | properties | chaos | longest | clients | upgrade | library | fuzz | systems) trials+=("$1") ;;
    *) refuse "there is no soak test or option $1; see --help" ;;
    esac
    shift
done
((${#trials[@]} > 0)) || trials=(model simulator properties chaos longest clients upgrade library fuzz systems)
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."

trial_model() {
    P2P_TEST_SEED=$seed P2P_TEST_RUNS=$((3 * minutes)) cargo test --locked --workspace --test model _traces_ -- --ignored
}

trial_simulator() {
    cargo build --quiet --locked --workspace --bin simulate
    local survey=("${CARGO_TARGET_DIR:-target}/debug/simulate" --seed "$seed" --survey $((50 * minutes)))
    { "${survey[@]}" && "${survey[@]}" --homes && "${survey[@]}" --offices; } |
        awk '!/ ok$/ { print; failed++ } END { print NR " networks, " failed + 0 " failed"; exit failed > 0 }'
}

trial_properties() {
    local round
    for ((round = 0; round < minutes; round++)); do
        echo "PROPTEST_RNG_SEED=$((seed + round))"
        PROPTEST_RNG_SEED=$((seed + round)) cargo test --quiet --locked -p p2p-protocol -p p2p-tests --lib -- --include-ignored
    done
}

trial_chaos() {
    scripts/chaos.sh --two-way --minutes "$minutes" --seed "$seed"
}

trial_longest() {
    .ci/run repeats longest
}

trial_clients() {
    .ci/run clients
}

trial_upgrade() {
    scripts/upgrade.sh
}

trial_library() {
    scripts/dependent-crate.sh
}

trial_fuzz() {
    if ! cargo +nightly fuzz --version; then
        echo 'Run `rustup toolchain install nightly` and `cargo install cargo-fuzz` first.' >&2
        return 1
    fi
    local corpora=(fuzz/corpus/* fuzz/seeds/*) corpus found
    for corpus in "${corpora[@]}"; do
        # New inputs go to the first directory, so the committed corpus stays as it is.
        found=${CARGO_TARGET_DIR:-target}/fuzz-inputs/${corpus##*/}
        mkdir -p "$found"
        cargo +nightly fuzz run "${corpus##*/}" "$found" "$corpus" -- \
            -seed="$seed" -max_total_time=$((60 * minutes / ${#corpora[@]})) -rss_limit_mb=1024 -timeout=10 -verbosity=0
    done
}

trial_systems() {
    scripts/platforms.sh --quick
}

failed=()
for trial in "${trials[@]}"; do
    printf '\n== %s, seed %s\n' "$trial" "$seed"
    # Bash ignores `set -e` inside a condition, so calling the test in an `if` would let it continue after a failure.
    set +e
    (
        set -e
        "trial_$trial"
    )
    code=$?
    set -e
    ((code == 0)) || failed+=("$trial")
done
if ((${#failed[@]} > 0)); then
    echo "failed; to repeat it: scripts/soak.sh --seed $seed --minutes $minutes ${failed[*]}" >&2
    exit 1
fi
echo "ok: ${trials[*]}, seed $seed"
