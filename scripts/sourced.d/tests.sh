# shellcheck shell=bash
# For scripts that select Rust tests by name.

# require_tests COMMAND…: runs a `cargo test` command, and fails unless at least one test has
# passed. cargo itself also succeeds if its filter matches no test.
require_tests() {
    local output status=0
    output=$(mktemp)
    (set -o pipefail && "$@" | tee "$output") || status=$?
    if ((status == 0)) && ! grep -q 'test result: ok\. [1-9]' "$output"; then
        printf '%s: no test was run by: %s\n' "${0##*/}" "$*" >&2
        status=1
    fi
    rm "$output"
    return $status
}
