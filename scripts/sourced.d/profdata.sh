# shellcheck shell=bash
# For the scripts that build with a profile of runs.

# Prints the path of an llvm-profdata that can read what rustc's programs write: one of the same
# major version of LLVM. Exit status 69 if there is none.
find_profdata() {
    local major fetched found
    major=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    fetched=$PWD/target/llvm-tools-$major
    for found in "$(rustc --print target-libdir)/../bin/llvm-profdata" \
        "llvm-profdata-$major" llvm-profdata "$fetched/bin/llvm-profdata"; do
        if [[ $("$found" merge --version 2>/dev/null) == *"LLVM version $major."* ]]; then
            echo "$found"
            return
        fi
    done
    if ! micromamba create --quiet --yes --prefix "$fetched" --override-channels \
        --channel conda-forge "llvm-tools=$major" >&2; then
        echo "llvm-profdata of LLVM $major is missing; run: rustup component add llvm-tools" >&2
        return 69
    fi
    echo "$found"
}
