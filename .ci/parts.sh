# shellcheck shell=bash
# Defines the parts of CI that `.ci/run` runs. Each part installs and builds what it needs, so it can run on its own.

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# The scripts run the test build of the program, which avoids a release build.
tested=$target/debug/p2p-node-tested
# Selecting p2p-tests gives every package the same features as in a workspace build, so nothing is recompiled.
slow_targets=(
  -p p2p-protocol -p p2p-simulator -p p2p-tests --lib
  --test daemons --test machines --test model --test services --test simulation
)
# These tests take minutes each, so `scripts/soak.sh` runs them instead of CI.
longest_tests='(binary(simulation) & test(/^offices::year_|^small::the_(second|third|fourth)_fifty/))
  | (binary(services) & test(/^office::year_|::each_promised_snapshot_of_three_years|::twenty_days_after_ransomware/))
  | (binary(simulation) & test(/^sites::nine_hundred_and_ninety_nine_nodes/))
  | (binary(services) & test(/::a_busy_file_displaces_no_replaced_content|::two_households_swap_space_for_90_days/))
  | (binary(machines) & test(/^backup::(each_fault_of_each_file|kill_at_each_request_of_(a_prune|an_erasure))/))'
# These tests only repeat others with more seeds or in another browser, so `scripts/soak.sh` runs them instead of CI.
repeating_tests='(binary(simulation) & test(/::later_seeds/)) | (binary(machines) & test(/^browser::(firefox|webkit)/))'

fail() { echo "CI: $*" >&2 && exit 1; }
need_root() { ((EUID == 0)) || fail "this needs root. \`cargo test --workspace\` needs none."; }
build_tested() { cargo build --quiet --locked --workspace --bin p2p-node-tested; }

# A cache of compiled dependencies, so that a fresh clone can reuse those of the last run. Cargo checks that each is
# still up to date. The workspace's own crates are excluded, so they are always rebuilt.
libraries=${XDG_CACHE_HOME:-$HOME/.cache}/p2p-node/libraries
save_libraries() {
  mkdir -p "$libraries"
  rsync -a --delete-excluded --exclude='/build/p2p-*' --include=/build --exclude='/*' "$target"/debug/ "$libraries"
}
restore_libraries() {
  if [[ -d $libraries && ! -e $target/debug ]]; then
    mkdir -p "$target"
    cp -a "$libraries" "$target/debug"
  fi
}

part_format() {
  # A minimal toolchain includes neither rustfmt nor clippy.
  cargo fmt --version >/dev/null 2>&1 || rustup component add rustfmt
  cargo fmt --all --check -- --files-with-diff || fail "run \`cargo fmt --all\`"
}

part_shellcheck() {
  need shellcheck
  # SC2016 is excluded because code for `bash -c` and awk is single-quoted on purpose.
  shellcheck --exclude=SC2016 --format=gcc scripts/*.sh scripts/*/*.sh scripts/cross/zig-* packaging/debian/p* \
    .ci/{run,optimising-rustc,*.sh}
}

part_page() {
  need node npm
  scripts/check-page.sh
}

# cargo_lint COMMAND...: runs a Cargo command with clippy as the compiler, and fails on any warning. Unlike with
# `cargo clippy`, rustdoc can then reuse the checked crates.
cargo_lint() {
  cargo clippy --version >/dev/null 2>&1 || rustup component add clippy
  RUSTC_WORKSPACE_WRAPPER=clippy-driver CARGO_BUILD_WARNINGS=deny cargo "$@" --locked --workspace
}

part_clippy() {
  cargo_lint check --all-targets
  # `--all-targets` skips targets with `test = false` and `bench = false`, so they need a second run.
  cargo_lint check --test '*' --bench '*'
}

part_network() {
  need ip
  cargo test --quiet --locked --workspace --no-run
  local output
  output=$(scripts/local-network.sh 2>&1) || fail "$output"
  echo "$output"
  if grep -q ' skipped, ' <<<"$output"; then fail "the script has skipped a step"; fi
  if grep -w Killed <<<"$output"; then fail "the script has printed the shell's report of a killed job"; fi
  # The test build has already compiled everything but the program's `main`, so the script must compile nothing else.
  if grep '^ *Compiling ' <<<"$output" | grep -v ' p2p-node v'; then
    fail "the script and the tests use different features; see [dependencies] in tests/Cargo.toml"
  fi
}

# without_skips COMMAND...: runs COMMAND, and fails if it reports a skipped or ignored check that is not run elsewhere
without_skips() {
  local log
  log=$(mktemp -p "${logs:?}")
  "$@" 2>&1 | tee "$log"
  if grep -E '^(test .* \.\.\. ignored|skipped: )' "$log" | grep -vE 'ignored, (started|run) by '; then
    fail "these checks did not run"
  fi
}

part_tests() {
  cargo test --quiet --locked --workspace --no-run
  # `cargo test` has no time limit of its own. 30 minutes is four times what it takes on two slow, busy cores.
  RUST_TEST_THREADS=6 without_skips timeout --verbose 30m cargo test --locked --workspace --no-fail-fast </dev/null
}

# run_suites FILTER: runs the tests of the slow suites that match the nextest filter FILTER
run_suites() {
  need_root
  need_all
  scripts/check-page.sh --install
  # The model test's short scenarios are excluded here, because `cargo test` already runs them.
  local scenarios='binary(model) & test(/^scenarios::/) - test(/^scenarios::long::/)'
  # The upgrade test needs a build of the last release, so `scripts/soak.sh` runs it.
  cargo nextest run --locked --profile gate --run-ignored all "${slow_targets[@]}" \
    --filterset "($1) & not ($scenarios) & not ($longest_tests) & not (binary(daemons) & test(/^upgrade::/))"
}

part_suites() { run_suites "not ($repeating_tests)"; }

part_repeats() {
  run_suites "$repeating_tests"
  P2P_TEST_BUTTONS=1 cargo nextest run --locked --profile gate --status-level fail "${slow_targets[@]}" \
    --filterset 'binary(services) & test(/^advice::/)'
}

part_longest() {
  need_root
  need_all
  cargo nextest run --locked --run-ignored all "${slow_targets[@]}" --filterset "$longest_tests"
}

part_chaos() {
  scripts/chaos.sh --minutes 2 --seed 2

  local code=0 output
  output=$(scripts/chaos.sh --no-build --minutes 0 --seed 2 --sabotage 2>&1) || code=$?
  if [[ $code != 1 ]] || ! grep -qx 'lost=[1-9][0-9]*' <<<"$output"; then
    echo "$output"
    fail "the chaos test missed deliberate data loss (exit code $code)"
  fi
  echo "the chaos test detected deliberate data loss"
}

part_package() {
  need_root
  need_all
  build_tested
  P2P_NODE=$tested without_skips scripts/service.sh
}

# Repeats the client tests with current releases, because Debian's packages are years older than what many people use.
part_clients() {
  need_root
  need_all
  local desktop clients=${conda_root:?}/clients/bin
  desktop=$(current_nextcloudcmd)
  "$desktop/nextcloudcmd" --version | sed -n 1p
  PATH=$desktop:$PATH cargo nextest run --locked --profile gate "${slow_targets[@]}" \
    --filterset 'binary(machines) & test(/^guests::/) - test(android)'

  if [[ ! -x $clients/restic ]]; then
    if ! is_installed micromamba; then
      echo "micromamba is not installed, so restic and rclone are tested in one version only"
      return
    fi
    from_conda clients restic rclone
  fi
  "$clients/restic" version
  "$clients/rclone" version | sed -n 1p
  # These tests are slow, and what they check does not depend on the version of restic.
  local faults='each_fault_of_each_file|kill|every_machine_knows|version_that_is_removed|reached_through_a_relay'
  PATH=$clients:$PATH cargo nextest run --locked --profile gate --workspace --test machines \
    --filterset "test(/^(clients|backup)::/) - test(litmus) - test(/$faults/)"
}

part_benchmark() {
  build_tested
  P2P_NODE=$tested cargo benchmark transfer -s 1 -f 10
}

# Private items are documented too, for contributors.
part_rustdoc() {
  # `--examples` gives dependencies the same features as in the clippy run, so they are not checked again.
  # The `--bin` pattern excludes the p2p-node program, whose pages would overwrite the library's.
  cargo_lint doc --lib --bin '[!p]*' --examples --no-deps --document-private-items
}

# check_ignored_tests_ran CARGO_LOG NEXTEST_LOG: fails unless nextest ran every test that `cargo test` ignored as
# "run by .ci/run"
check_ignored_tests_ran() {
  local missed
  missed=$(comm -23 <(sed -n 's|^test \(.*\) \.\.\. ignored, run by \.ci/run$|\1|p' "$1" | sort -u) \
    <(awk '/^ *(TRY 2 )?[A-Z]+ \[/ { print $NF }' "$2" | sort -u))
  [[ -z $missed ]] || { printf 'These tests are meant to run in CI, but did not run:\n%s\n' "$missed" && false; }
}
