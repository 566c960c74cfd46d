# The programs and the images, made without a registry. Part of scripts/pods.

# The programs that were not given.
build_programs() {
    local missing=()
    [ -n "${PAXOS:-}" ] || missing+=(--bin paxos)
    [ -n "${PAXOS_CTL:-}" ] || missing+=(--bin paxos-ctl)
    if [ ${#missing[@]} -gt 0 ]; then
        say "building the programs"
        "${CARGO:-cargo}" build --release --locked "${missing[@]}"
    fi
    PAXOS=${PAXOS:-target/release/paxos} PAXOS_CTL=${PAXOS_CTL:-target/release/paxos-ctl}
}

# libraries_of PROGRAM: the paths of its loader and libraries; nothing for a static program.
libraries_of() { { ldd "$1" 2>/dev/null || true; } | grep -o '/[^ ]*' || true; }

# The image "tools": a shell and curl of this machine.
import_tools() {
    local program
    for program in /bin/sh /usr/bin/curl /bin/sleep /bin/date; do
        echo $program
        libraries_of $program
    done | sort -u | cut -c 2- | tar -C / -c --dereference --files-from - |
        docker import --change 'ENV PATH=/usr/bin:/bin' - tools >/dev/null
}

build_images() {
    local field=spec.template.spec.containers.0.image node application library
    say "building the images"
    node=$(manifest "$S/cluster.yaml" StatefulSet/paxos value $field)
    application=$(manifest $APPLICATION Deployment/application value $field)
    mkdir -p "$S/context/target/image" "$S/libraries"
    cp Dockerfile .dockerignore "$S/context"
    strip -o "$S/context/target/image/paxos" "$PAXOS"
    docker build -q --build-arg PROGRAM=prebuilt -t "$node" "$S/context" >/dev/null
    for library in $(libraries_of "$PAXOS"); do
        cp --parents --dereference "$library" "$S/libraries"
    done
    with_libraries "$node" "FROM $node"
    # As docs/sidecar.md has it.
    with_libraries "$application" "FROM tools" "COPY --from=$node /usr/bin/paxos /usr/bin/paxos"
}

# with_libraries IMAGE LINE…: builds these lines of a Dockerfile, and adds what the program needs.
with_libraries() {
    printf '%s\n' "${@:2}" 'COPY . /' | docker build -q -t "$1" -f - "$S/libraries" >/dev/null
}
