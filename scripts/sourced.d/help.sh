# shellcheck shell=bash
# Handles --help and -h: prints the calling script's header comment, and exits. Source this file
# before doing anything else, and before changing directory.

exit_after_help() {
    local word
    for word in "$@"; do
        if [ "$word" = --help ] || [ "$word" = -h ]; then
            # Print from line 2 to the first empty line, without the leading "# ".
            sed -n '2,/^$/s/^# \{0,1\}//p' "$0"
            exit 0
        fi
    done
}

exit_after_help "$@"
