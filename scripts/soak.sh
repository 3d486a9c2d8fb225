#!/usr/bin/env bash
# Runs the trials that take hours, with seeds that no earlier run has had. A failure prints how to repeat it.
# Exit codes: 0 all passed, 1 some failed or lack a tool, 2 usage.

set -euo pipefail

usage() {
    cat <<'TEXT'
Usage: scripts/soak.sh [--seed S] [--minutes M] [TRIAL...]

  --seed S      the first seed (default: a random one, which is printed)
  --minutes M   the size of each trial, in minutes of a slow core (default 30)

Trials (default: all):
  model         whole nodes against the laws of the file system
  simulator     networks of repair loops through days of faults
  properties    the protocol's property tests
  chaos         random faults among real daemons; with root, on real links and disks
  longest       simulated years, and a backup's faults and kills in turn; needs root, and has no seed or size
  upgrade       four earlier releases beside this one; has no seed or size
  fuzz          every decoder; needs a nightly toolchain and cargo-fuzz
  systems       the release files under Wine and qemu; needs what scripts/platforms.sh does, and has no seed or size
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
        # libFuzzer takes 32 bits, and chooses a seed of its own for 0.
        if ! [[ ${2-} =~ ^[1-9][0-9]{0,9}$ ]] || (($2 > 2000000000)); then
            refuse "$1 takes a number from 1 to 2000000000"
        fi
        printf -v "${1#--}" %s "$2"
        shift
        ;;
    model | simulator | properties | chaos | longest | upgrade | fuzz | systems) trials+=("$1") ;;
    *) refuse "there is no trial or option $1; see --help" ;;
    esac
    shift
done
((${#trials[@]} > 0)) || trials=(model simulator properties chaos longest upgrade fuzz systems)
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
    .ci/run longest
}

trial_upgrade() {
    scripts/upgrade.sh --all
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
    # As a condition, a function would go on after its first failure.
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
