# shellcheck shell=bash
# A script sources this before it does anything else, even before it changes folder. If one of its
# arguments is --help or -h, this prints the script's header comment and ends the script.

exit_after_help() {
    local word
    for word in "$@"; do
        if [ "$word" = --help ] || [ "$word" = -h ]; then
            sed -n '2,/^$/s/^# \{0,1\}//p' "$0"
            exit 0
        fi
    done
}

exit_after_help "$@"
