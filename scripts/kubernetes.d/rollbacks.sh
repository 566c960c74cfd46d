# shellcheck shell=bash
# The stages of scripts/kubernetes in which a Helm rollback or a GitOps sync reduces the number of
# pods. Deleting pods without first removing their members would lose the quorum. The chart's
# optional "controller" runs a Job that adds and removes the members.
#
# `k` is kubectl in our namespace, `until_true` repeats a command until it succeeds, and
# `refused TEXT COMMAND…` expects a failure with this text. `check_voters N` requires N healthy
# nodes that all vote. `helm rollback paxos N` returns to revision N, where 1 is the installation.

install_single_node() {
    empty_namespace
    helm install paxos k8s/chart -n paxos --set controller.enabled=true,replicas=1 --wait
    k exec paxos-0 -- paxos put before-growth kept
}

# An upgrade from one node to three times out, and is rolled back after a second node has joined.
stage_rollback() {
    install_single_node
    ! helm upgrade paxos k8s/chart -n paxos --reuse-values --set replicas=3 --wait --timeout 1s ||
        fail "the growth did not time out"
    until_true "another node votes" has_more_voters
    helm rollback paxos 1 -n paxos --wait
    check_single_node
    # A rollback that removes no pod must work even if the node cannot start, here because its image
    # is missing. Kubernetes does not replace such a stuck pod, so delete it during the rollback.
    helm upgrade paxos k8s/chart -n paxos --reuse-values --set image.tag=missing --no-hooks
    helm rollback paxos 1 -n paxos &
    until_true "the image is back" prints ":$VERSION" \
        k get statefulset paxos --output 'jsonpath={.spec.template.spec.containers[0].image}'
    k delete pod paxos-0 --ignore-not-found
    wait $!
    check_voters 1
}

# A quota keeps the third pod from starting, so Helm rolls back automatically, as under Flux.
stage_atomic() {
    install_single_node
    k create quota volumes --hard persistentvolumeclaims=2
    refused "rolled back" helm upgrade paxos k8s/chart -n paxos --reuse-values --set replicas=3 \
        --rollback-on-failure --timeout 45s
    check_single_node
}

# Only paxos-0 may remain. It must accept writes, and still have the key from before the growth.
check_single_node() {
    k wait --for delete --timeout 2m pod/paxos-1 pod/paxos-2
    check_voters 1
    k exec paxos-0 -- paxos put afterwards kept
    [ "$(k exec paxos-0 -- paxos get before-growth)" = kept ] || fail "a key is lost"
}

# rendered HOOK VALUES: prints the chart's objects that are hooks of this type. If HOOK is "none",
# it prints the objects that are not hooks.
rendered() {
    helm template paxos k8s/chart -n paxos --set "$2" | awk -v wanted="$1" '
        function flush() { if (index(hook, wanted)) printf "%s", text; text = ""; hook = "none" }
        /^---$/ { flush() }
        /^    helm.sh\/hook: / { hook = $2 }
        { text = text $0 "\n" }
        END { flush() }'
}

# job_result JOB: prints the conditions of a Job that has ended, and fails if it is still running.
job_result() {
    k get job "$1" --output 'jsonpath={.status.conditions[*].type}' | grep -E 'Complete|Failed'
}

# sync_chart VALUES: applies the chart as Argo CD does. It runs the pre-upgrade hooks, even in the
# first sync, and applies the other objects if the hooks succeed.
sync_chart() {
    local hooks job
    hooks=$(rendered pre-upgrade "$1")
    if [ -n "$hooks" ]; then
        job=$(k apply -f - --output name <<<"$hooks" | grep '^job' | cut -d / -f 2)
        until_true "the hook has ended" job_result "$job"
        k logs "job/$job"
        [[ $(job_result "$job") == *Complete* ]] || return 1
        k delete -f - <<<"$hooks"
    fi
    rendered none "$1" | k apply -f -
}

stage_gitops() {
    empty_namespace
    sync_chart controller.enabled=true,replicas=3
    check_voters 3
    k exec paxos-0 -- paxos put before-growth kept
    # Without the controller, the same sync is refused.
    refused "remove members first" sync_chart replicas=1
    check_voters 3
    sync_chart controller.enabled=true,replicas=1
    check_single_node
}

# Without the controller, a rollback must be refused if it would delete pods, and allowed otherwise.
stage_guard() {
    empty_namespace
    helm install paxos k8s/chart -n paxos --set replicas=1
    helm upgrade paxos k8s/chart -n paxos --set replicas=3
    # Helm's error names the hook that has refused the rollback, which the chart calls the guard.
    refused "-guard-" helm rollback paxos 1 -n paxos
    prints 3 k get statefulset paxos --output 'jsonpath={.spec.replicas}' ||
        fail "pods were deleted"
    helm rollback paxos 2 -n paxos
}

# Succeeds if the cluster has grown to two or three voters, which the status calls acceptors.
has_more_voters() { grep -q '"acceptors": *[23]\b' <<<"$(status_at paxos-0)"; }
