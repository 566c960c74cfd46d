# shellcheck shell=bash
# Finds llvm-profdata, which merges raw profiles, for scripts that use profile-guided optimisation.

# Prints the path of an llvm-profdata with the same major LLVM version as rustc, because other
# versions cannot read the profiles. Downloads one if necessary, and returns 69 if that fails.
find_profdata() {
    local major fetched found
    major=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    fetched=$PWD/target/llvm-tools-$major
    # Try rustup's copy, then those on the PATH, and last an earlier download.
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
    # $found still holds the loop's last candidate, which is the program that was just downloaded.
    echo "$found"
}
