# shellcheck shell=bash
# Progress and error messages. Source this file before changing directory.

# The absolute path of the script that has sourced this file.
SCRIPT=$(realpath -m "$0")

say() { printf '\n== %s\n' "$*" >&2; }
fail() { printf '%s: %s\n' "${0##*/}" "$*" >&2; exit 1; }

# Exit status 69 tells the caller that this machine lacks a requirement, and that no check failed.
cannot_run() { printf '%s: %s\n' "${0##*/}" "$*" >&2; exit 69; }

# Rejects invalid arguments: prints the script's header comment, and exits.
usage() { sed -n '2,/^$/s/^# \{0,1\}//p' "$SCRIPT" >&2; exit 64; }
