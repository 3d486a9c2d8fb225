#!/usr/bin/env bash
# Repeats tests under load to find flaky ones. Needs cargo-nextest.

set -euo pipefail

usage() {
    cat <<'TEXT'
Usage: scripts/repeat.sh [-n COUNT] [--since REVISION]
       scripts/repeat.sh [-n COUNT] SUITE PATTERN

Runs each new or changed test COUNT times, in parallel with copies of itself and one busy loop per core.

  -n COUNT          runs of each test (default 20)
  --since REVISION  the revision to compare with (default: the upstream of main, or else main)
  SUITE PATTERN     run the tests whose names match this regular expression instead, as in `daemons repair::`.
                    For the unit tests of a crate, give its name as the suite, as in `p2p-node-store log::`.

A failure ends the runs early. Exit codes: 0 every run passed, 1 one failed, 2 nothing was run.
TEXT
}

refuse() {
    echo "repeat: $*" >&2
    exit 2
}

# target_of SUITE: prints the suite's package, and the cargo option that selects the suite
target_of() {
    case $1 in
    p2p-*) echo "$1 --lib" ;;
    formats) echo "p2p-protocol --test=$1" ;;
    simulation) echo "p2p-simulator --test=$1" ;;
    *)
        [[ -f tests/tests/$1.rs || -f tests/tests/$1/main.rs ]] || refuse "there is no suite $1; see docs/dev/testing.md"
        echo "p2p-tests --test=$1"
        ;;
    esac
}

# The number of parallel nextest runs, and of concurrent tests in each. Together they load a machine more than CI does.
readonly lanes=4 tests_per_lane=2

count=20
since=
named=()
while (($# > 0)); do
    case $1 in
    -h | --help) usage && exit 0 ;;
    -n) count=${2-} && shift ;;
    --since)
        [[ -n ${2-} ]] || refuse "--since takes a revision"
        since=$2 && shift
        ;;
    -*) refuse "there is no option $1; see --help" ;;
    *) named+=("$1") ;;
    esac
    shift || true
done
[[ $count =~ ^[1-9][0-9]{0,5}$ ]] || refuse "-n takes a number from 1 to 999999"
cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.."

case ${#named[@]} in
0)
    since=${since:-$(git rev-parse --abbrev-ref 'main@{upstream}' 2>/dev/null)} || since=main
    git rev-parse --verify --quiet "$since^{commit}" &>/dev/null || refuse "there is no $since; give --since REVISION"
    selection=$(scripts/changed-tests.sh "$since")
    ;;
2)
    [[ -z $since ]] || refuse "give --since or a suite, not both"
    selection="$(target_of "${named[0]}") ${named[1]}"
    ;;
*) refuse "give a suite and a pattern, or neither; see --help" ;;
esac
if [[ -z $selection ]]; then
    echo "No test is new or changed since $since."
    exit 0
fi

# Selecting p2p-tests gives every package the same features as in a workspace build, so nothing is recompiled.
arguments=(--locked --run-ignored all --package p2p-tests)
while read -r package target pattern; do
    for argument in "--package=$package" "$target"; do
        [[ " ${arguments[*]} " == *" $argument "* ]] || arguments+=("$argument")
    done
    [[ $target == --lib ]] && binary='kind(lib)' || binary="binary(=${target#*=})"
    arguments+=(--filterset "package(=$package) & $binary & test(/$pattern/)")
done <<<"$selection"

# shellcheck source=.ci/tools.sh
source .ci/tools.sh
need cargo-nextest
tests=$(cargo nextest list --message-format oneline "${arguments[@]}") || refuse "the tests cannot be listed"
[[ -n $tests ]] || refuse "no test matches"$'\n'"$selection"
echo "$tests"
while read -r _ target pattern; do
    grep -qE -- "$pattern" <(awk '{ print $2 }' <<<"$tests") || echo "repeat: no test of $target matches $pattern" >&2
done <<<"$selection"
if [[ $tests == *' upgrade::'* ]]; then
    P2P_NODE_BEFORE=${P2P_NODE_BEFORE:-$(scripts/earlier-program.sh)}
    export P2P_NODE_BEFORE
fi

logs=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; rm -rf "$logs"' EXIT
for ((core = 0; core < $(nproc); core++)); do
    # The busy loop exits when this script does, even if the script is killed.
    (while kill -0 $$ 2>/dev/null; do :; done) &
done
runs=()
for ((lane = 0; lane < lanes && lane < count; lane++)); do
    share=$(((count - lane + lanes - 1) / lanes))
    # Without --fail-fast, the exit code would reflect only the last iteration.
    cargo nextest run "${arguments[@]}" --stress-count "$share" --test-threads "$tests_per_lane" --retries 0 \
        --fail-fast --status-level fail --final-status-level none >"$logs/$lane" 2>&1 &
    runs+=("$!")
done
echo "Running each $count times"
failed=false
for lane in "${!runs[@]}"; do
    if ! wait "${runs[lane]}"; then
        cat "$logs/$lane"
        failed=true
    fi
done
if $failed; then
    echo "repeat: these failed at least once, which ended the runs early:" >&2
    awk '/^ *[A-Z+]+ \[ *[0-9.]+s\] / { print "  " $(NF - 1), $NF }' "$logs"/* | sort -u >&2
    exit 1
fi
echo "ok: $(wc -l <<<"$tests") tests passed $count times each"
