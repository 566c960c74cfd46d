# Docker's engine in namespaces of its own, and the packages for it. Part of scripts/pods.

# Debian's client, whatever else is on the PATH: newer ones need a plugin to build images.
docker() { timeout --foreground $COMMAND_SECONDS_MAX /usr/bin/docker "$@"; }

# inside COMMAND…: in the engine's namespaces, where the kubelet is.
inside() { nsenter -t "$inner" -n -m -p "$@"; }

# apt_install PACKAGE…: installing a server must not start it.
apt_install() {
    local policy=/usr/sbin/policy-rc.d made= status=0
    [ -e $policy ] || { printf '#!/bin/sh\nexit 101\n' >$policy; chmod +x $policy; made=yes; }
    apt-get update -q >/dev/null &&
        DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends \
            -o DPkg::Lock::Timeout=$PATIENCE "$@" >/dev/null || status=$?
    [ -z "$made" ] || rm $policy
    return $status
}

install_packages() {
    local missing=() pair
    for pair in dockerd:docker.io /usr/bin/docker:docker.io dnsmasq:dnsmasq-base curl:curl \
        iptables:iptables ip:iproute2 pgrep:procps strip:binutils; do
        command -v "${pair%:*}" >/dev/null || missing+=("${pair#*:}")
    done
    $PYTHON -c 'import yaml' 2>/dev/null || missing+=(python3-yaml)
    [ ${#missing[@]} -gt 0 ] || return 0
    command -v apt-get >/dev/null || lacking "install what Debian calls ${missing[*]}"
    say "installing packages"
    apt_install "${missing[@]}" || lacking "apt-get cannot install ${missing[*]}"
    # A package of its own from Debian 13 on.
    [ -x /usr/bin/docker ] || apt_install docker-cli || lacking "apt-get cannot install docker-cli"
}

start_engine() {
    local apart=(unshare --net --mount --pid --fork --kill-child --mount-proc) said
    [ "$(id -u)" = 0 ] || lacking "root is needed for the engine's namespaces"
    said=$("${apart[@]}" true 2>&1) || lacking "namespaces cannot be made here: $said"
    install_packages
    say "starting the engine"
    # With its own settings and /run it shares nothing with a Docker that this machine may have.
    unset DOCKER_CONTEXT DOCKER_TLS_VERIFY
    export DOCKER_HOST=unix://$S/sock DOCKER_CONFIG=$S/client DOCKER_BUILDKIT=1
    echo '{}' >"$S/daemon.json"
    "${apart[@]}" sh -c 'mount -t tmpfs run /run && ip link set lo up && exec dockerd "$@"' sh \
        --host "$DOCKER_HOST" --config-file "$S/daemon.json" --data-root "$S/data" \
        >"$S/engine.log" 2>&1 </dev/null &
    engine=$!
    if ! (until_true "the engine starts" engine_answers) || ! docker version >/dev/null 2>&1; then
        lacking "Docker's engine does not start here: $(tail -n 1 "$S/engine.log")"
    fi
    inner=$(pgrep -P "$engine")
    said=$(try_engine 2>&1) || lacking "Docker's engine cannot run containers here: $said"
}

# Or has ended, and never will.
engine_answers() { docker version || ! kill -0 "$engine"; }

# Makes the network and runs a container without the product, so that a failure is the machine's.
# dnsmasq answers at once that a name does not exist, as Kubernetes does. Docker knows the others.
try_engine() {
    docker network create --internal --subnet $NETWORK.0/24 pods >/dev/null &&
        inside dnsmasq --conf-file=/dev/null --no-resolv --no-hosts '--local=/#/' \
            --listen-address=$NETWORK.1 --bind-interfaces --user=root &&
        import_tools &&
        docker run --rm --pull never --network pods --memory 32m tools sleep 0
}

show_logs() {
    local container
    [ -n "${inner:-}" ] || return 0
    docker ps --all
    for container in $(docker ps --all --format '{{.Names}}'); do
        printf '\n-- %s\n' "$container" && docker logs --tail 20 "$container" 2>&1
    done
}

# All else in the namespaces ends with their first process. Only the control groups of containers
# would stay, so these are removed first.
stop_engine() {
    [ -n "${engine:-}" ] || return 0
    # shellcheck disable=SC2046 # one word for each container
    [ -z "${inner:-}" ] || docker rm --force $(docker ps --all --quiet) >/dev/null 2>&1
    kill -KILL "${inner:-$engine}" 2>/dev/null
    wait 2>/dev/null
}
