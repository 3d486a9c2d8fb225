# shellcheck shell=bash
# Extracts failures and flaky tests from the logs of CI's parts, for the summary that `.ci/run` prints at the end.

# summary LOG: prints the status lines of each run's summary, which lists only the tests that have failed at least once
summary() { sed -n '/^ *Summary \[/,/^ *Starting /p' "$1" | sed -n '/^ *Summary \[/d; /s\] /p'; }
flaky_tests() { summary "$1" | awk '$1 == "FLAKY" { print $(NF - 1), $NF }'; }
failed_tests() { summary "$1" | awk '$1 != "FLAKY" { print $(NF - 1), $NF }'; }

# first_try SUITE NAME LOG: prints the output of the test's first attempt
first_try() {
  # A status line has a word in capitals and a time in brackets. The test's output follows it.
  awk -v suite="$1" -v name="$2" '
    /^ *(TRY [0-9] )?[A-Z+]+ \[[ >]*[0-9.]+s\] / { is_first_try = /^ *TRY 1 / && $(NF - 1) == suite && $NF == name }
    is_first_try
  ' "$3"
}

# print_second_tries LOG...: lists each test that passed only on a retry, and prints its first failure
print_second_tries() {
  local log suite name
  for log; do
    [[ -f $log ]] || continue
    while read -r suite name; do
      printf '\n== %s %s passed only at its second try, and must be fixed. Its first failure:\n' "$suite" "$name"
      first_try "$suite" "$name" "$log"
    done < <(flaky_tests "$log")
  done
}

# print_tests HEADING LOG: reads "SUITE NAME" lines from standard input, and prints each test with the start of its
# first panic
print_tests() {
  local suite name
  while read -r suite name; do
    echo "$1: $suite $name"
    first_try "$suite" "$name" "$2" | awk '/panicked|^ *TRY 1 (TMT|SIG)/ && !first { first = NR }
      first && NR < first + 2 && NF { print substr($0, 1, 200) }'
  done
}

print_end() {
  local lines=15
  (($(wc -l <"$1") <= lines)) || echo "(the last $lines lines; the rest is above)"
  tail -n "$lines" "$1"
}

# print_causes FOLDER: summarises the failures in a few lines, because a CI service may show only the end of the output
print_causes() {
  local outcome part log
  while read -r outcome part; do
    log=$1/$part
    [[ -f $log ]] || continue
    flaky_tests "$log" | print_tests "second try" "$log"
    [[ $outcome == FAILED ]] || continue
    printf '\n== why %s failed\n' "$part"
    if [[ -n $(failed_tests "$log") ]]; then
      failed_tests "$log" | print_tests "failed twice" "$log"
    else
      grep -E '^test .* FAILED$' "$log" || print_end "$log"
    fi
  done < <(awk '{ print $1, $NF }' "$1/outcomes")
}
