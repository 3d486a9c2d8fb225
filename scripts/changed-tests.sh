#!/usr/bin/env bash
# Lists the tests in the current repository that are new or changed since a revision, including uncommitted changes.
#
#   scripts/changed-tests.sh REVISION
#
# Each output line has a package, the cargo option that selects the target, and a regular expression for test names:
#
#   p2p-tests --test=daemons ^wan::(\w+::)*a_slow_holder_is_asked_for_little$
#
# A change inside a test selects that test. Any other change in a test module, such as to a helper, selects the module
# and its submodules, unless only a comment or an import changed. Changes to product code or the harness select nothing.

set -euo pipefail

(($# == 1)) || { echo "usage: $0 REVISION" >&2 && exit 2; }
base=$(git merge-base "$1" HEAD)
cd -- "$(git rev-parse --show-toplevel)"

# changed_lines FILE: prints the line numbers of added and changed lines, and of the line before each deletion
changed_lines() {
    if [[ -z $(git ls-files -- "$1") ]]; then
        awk '{ print NR }' "$1"
        return
    fi
    git diff --no-ext-diff --no-color --unified=0 "$base" -- "$1" | awk '/^@@/ {
        count = split(substr($3, 2), hunk, ",") == 1 ? 1 : hunk[2]
        for (line = hunk[1]; line == hunk[1] || line < hunk[1] + count; line++) print line
    }'
}

# changed_names FILE ONLY_TESTS: prints the name of each changed test, and `-` if other test code has changed.
# ONLY_TESTS is 1 if the file has no product code. The parsing relies on rustfmt's layout, in which an item's closing
# brace has the same indentation as its first line.
changed_names() {
    awk -v lines="$(changed_lines "$1" | xargs)" -v is_test_code="$2" '
        BEGIN { split(lines, numbers); for (at in numbers) changed[numbers[at]] }
        /^mod tests \{/ { is_test_code = 1 }
        !in_test && /^ *#\[(tokio::)?test[](]/ {
            in_test = 1; name = ""; is_changed = 0
            end = $0; sub(/#.*/, "}", end)
        }
        /^ *(pub(\(.*\))? )?use / { in_import = 1 }
        { is_code = !in_import && $0 != "}" && $0 !~ /^ *(\/\/.*|(pub )?mod .*[;{])?$/ }
        /;$/ { in_import = 0 }
        !in_test { if (NR in changed && is_code && is_test_code) print "-"; next }
        name == "" && match($0, /fn [a-z0-9_$]+/) { name = substr($0, RSTART + 3, RLENGTH - 3); is_empty = /\{\}$/ }
        # A change attributed to the closing brace is the deletion of the next item, and does not affect this test.
        NR in changed && $0 != end { is_changed = 1 }
        $0 == end || name != "" && is_empty {
            in_test = 0
            # A name that starts with `$` is a macro parameter. The real test names are unknown, so the module is
            # selected.
            if (is_changed) print name ~ /^\$/ ? "-" : name
        }
    ' "$1" | sort -u
}

# select_tests FILE: prints the output lines for one changed file
select_tests() {
    local file=$1 root=${1%/*} package folder path target module='' only_tests=0 name
    while [[ ! -f $root/Cargo.toml && $root == */* ]]; do root=${root%/*}; done
    package=$(sed -n '/^name = /{s/.*"\(.*\)"/\1/p;q;}' "$root/Cargo.toml")
    IFS=/ read -r folder path <<<"${file#"$root"/}"
    path=${path%.rs}
    case $folder/$path in
    src/main) target=--bin=$package ;;
    src/bin/*) return ;;
    src/*)
        target=--lib
        [[ $path == lib ]] || module=$path
        [[ ! $path =~ tests(/|$) ]] || only_tests=1
        ;;
    examples/*) target=--example=$path ;;
    tests/*)
        IFS=/ read -r target module <<<"${path%/main}"
        target=--test=$target only_tests=1
        ;;
    *) return ;;
    esac
    # The `machines` suite registers its tests by strings, whose only prefix is the top-level module.
    [[ $target != --test=machines ]] || module=${module%%/*}

    local prefix=^${module//\//::}${module:+::}
    for name in $(changed_names "$file" "$only_tests"); do
        if [[ $name != - ]]; then
            echo "$package $target $prefix(\\w+::)*$name\$"
        elif ((!only_tests)); then
            echo "$package $target ${prefix}tests::"
        elif [[ $path != */main ]] && { [[ $target == --test=machines ]] || has_tests "$file"; }; then
            echo "$package $target $prefix"
        else
            echo "changed-tests: $file serves the tests of other modules, which are not listed" >&2
        fi
    done
}

# has_tests FILE: succeeds if the file's module or one of its submodules contains a test
has_tests() { grep -rqsE '#\[(tokio::)?test[](]' -- "$1" "${1%.rs}"; }

{ git diff --name-only --no-renames --diff-filter=d "$base" && git ls-files --others --exclude-standard; } |
    while IFS= read -r file; do
        [[ $file != *.rs || $file == fuzz/* ]] || select_tests "$file"
    done | sort -u
