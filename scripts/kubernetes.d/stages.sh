# shellcheck shell=bash
# The main stages of scripts/kubernetes. The function stage_NAME implements the stage NAME. load.sh
# defines `k` (kubectl in our namespace), `until_true` (repeats a command until it succeeds) and
# `under_load` (runs a function while an application writes, and checks its writes). A "machine" is
# a Kubernetes node, and a "node" is one of ours. `prints TEXT COMMAND…` looks for the text in the
# command's output.

# run_manual PAGE HEADING [N]: runs the Nth block of shell commands below a heading of docs/PAGE.md.
run_manual() {
    local commands
    commands=$(awk -v heading="$2" -v wanted="${3:-1}" '
        /^```/ { inside = !inside; if ($0 == "```sh" && found) number++; next }
        !inside && /^#/ { sub(/^#+ /, ""); found = $0 == heading }
        inside && found && number == wanted' "$ROOT/docs/$1.md")
    [ -n "$commands" ] || fail "docs/$1.md has no block ${3:-1} below \"$2\""
    PS4='$ ' timeout 900 bash -eux -o pipefail -c "$commands"
}

run_install_guide() { run_manual start/kubernetes "$@"; }
run_operations_guide() { run_manual run/kubernetes-operations "$@"; }

# refused TEXT COMMAND…: the command must fail, and print this text.
refused() {
    local output
    ! output=$("${@:2}" 2>&1) || fail "not refused: ${*:2}"
    printf '%s\n' "$output"
    [[ $output == *"$1"* ]] || fail "the refusal lacks \"$1\""
}

# status_at POD: prints the node's status. Exit status 2 only means that the cluster is degraded.
status_at() { k exec "$1" -- paxos status --output json || [ $? = 2 ]; }
leader() { status_at paxos-0 | grep -o '"leader": *"[^"]*"' | head -n 1 | cut -d '"' -f 4; }
machine_of() { k get pods "$@" --output 'jsonpath={.items[0].spec.nodeName}'; }
is_healthy() { k exec "$1" -- paxos health; }

# check_voters N: waits until the first N nodes are healthy. Each must report exactly N voters.
check_voters() {
    local number status
    for ((number = 0; number < $1; number++)); do
        until_true "paxos-$number is healthy" is_healthy "paxos-$number"
        status=$(status_at "paxos-$number")
        grep -q "\"acceptors\": *$1\b" <<<"$status" || fail "there are not $1 voters: $status"
    done
}

# Prints the machine to disrupt: the leader's, or another node's if the application runs there.
target_machine() {
    local own pod machine
    own=$(machine_of --selector app.kubernetes.io/name=application)
    for pod in "$(leader)" paxos-0 paxos-1 paxos-2; do
        machine=$(machine_of --field-selector "metadata.name=$pod")
        [ "$machine" = "$own" ] || break
    done
    echo "$machine"
}

# Removes the previous installation, and creates an empty namespace for the next one.
empty_namespace() {
    kubectl delete namespace paxos --ignore-not-found
    rm -rf keys inventory
    mkdir inventory
    cp "$ROOT/inventory/kubernetes.yaml" inventory
    kubectl create namespace paxos
    kubectl label namespace paxos pod-security.kubernetes.io/enforce=restricted
}

# No annotation may contain a private key. A Secret's data is in base64, so grep does not match it.
check_no_key_in_annotations() {
    local secrets
    secrets=$(k get secrets --output yaml)
    [[ $secrets != *'PRIVATE KEY'* ]] || fail "an annotation holds a key"
}

stage_helm() {
    empty_namespace
    run_install_guide "Install with Helm"
    run_install_guide "An application with the sidecar" 1
    run_install_guide "An application with the sidecar" 3
    run_operations_guide "Reach the cluster with paxos-ctl"
    check_no_key_in_annotations
    # paxos-ctl must fetch a missing CA key from the Secret.
    rm keys/kubernetes/peer-authority
    paxos-ctl status inventory/kubernetes.yaml
    [ -s keys/kubernetes/peer-authority ] || fail "a CA's key was not taken from the Secret"
    k create job --from cronjob/paxos-renewal renewal
    k wait --for condition=Complete --timeout 4m job/renewal
}

check_version_is_raised() {
    local status
    # Exit status 2 only means that the cluster is degraded.
    status=$(paxos-ctl status inventory/kubernetes.yaml || [ $? = 2 ])
    [[ $status != *"lacks the features"* ]] || fail "the cluster version was not raised"
}

stage_kustomize() {
    empty_namespace
    run_install_guide "Install with Kustomize"
    run_install_guide "An application with the sidecar" 2
    run_install_guide "An application with the sidecar" 3
    run_install_guide "Settings"
    run_install_guide "Probes"
    check_version_is_raised
    check_no_key_in_annotations
    run_operations_guide "Keys"
}

stage_backups() {
    run_operations_guide "Backups" 1
    run_operations_guide "Backups" 2
    paxos snapshot info latest.snapshot
    backups_survive_renders
}

backup_files() { k exec deployment/backup-reader -- ls /backups; }

# GitOps tools render the chart without access to the cluster, and apply the result. Doing that
# repeatedly must not delete any backup.
backups_survive_renders() {
    local before team
    helm upgrade paxos k8s/chart -n paxos --reuse-values --set backup.keep=1 --wait
    k create job --from cronjob/paxos-backup nightly
    k wait --for condition=Complete --timeout 4m job/nightly
    k apply -f k8s/tools/backup-reader.yaml
    k rollout status deployment/backup-reader
    before=$(backup_files)
    [[ $before == *paxos-2*Z.snapshot* ]] || fail "there is no nightly backup: $before"
    # Render the chart twice with different pod labels, and apply only the Job that takes the
    # initial backup. Each render must add one file named first-*, and keep all earlier files.
    helm get values paxos -n paxos -o yaml >values.yaml
    for team in a b; do
        helm template paxos k8s/chart -n paxos -f values.yaml --show-only templates/backup.yaml \
            --set "podLabels.team=$team" | sed -n '/^# Takes the first backup/,/^---/p' >first.yaml
        k apply -f first.yaml
        k wait --for condition=Complete --timeout 4m -f first.yaml
    done
    [ "$(backup_files | grep -cxFf <(echo "$before"))" = "$(wc -l <<<"$before")" ] ||
        fail "a render has deleted a backup: $(backup_files)"
    [ "$(backup_files | grep -c '^first-')" = 2 ] ||
        fail "expected one initial backup per render: $(backup_files)"
    k delete -f first.yaml -f k8s/tools/backup-reader.yaml
}

restart() {
    k rollout restart statefulset/paxos
    k rollout status --timeout 4m statefulset/paxos
}
stage_helm_upgrade() { run_operations_guide "Upgrade" 1; }
stage_restart() { under_load restart; }

rotate_keys() {
    run_operations_guide "Keys"
    paxos-ctl keys rotate --ca peer inventory/kubernetes.yaml
    check_voters 3
}

# Rotates a pod's key and a CA. Then runs the daily renewal with a Secret that lacks the root key.
stage_rotation() {
    local files
    under_load rotate_keys
    files=$(k get secret paxos-keys --output json | jq -r '.data["keys.json"]')
    store_keys "$(base64 -d <<<"$files" | jq -ce 'select(has("root")) | del(.root)' | base64 -w 0)"
    k create job --from cronjob/paxos-renewal without-root
    k wait --for condition=Complete --timeout 4m job/without-root
    store_keys "$files"
}

store_keys() { k patch secret paxos-keys --patch-file /dev/stdin <<<"data: {keys.json: $1}"; }

# Evicts all pods from one machine.
drain() {
    local machine
    machine=$(target_machine)
    kubectl drain "$machine" --delete-emptydir-data --timeout 4m
    check_voters 3
    kubectl uncordon "$machine"
    # A restart spreads the pods over all machines again.
    restart
}
stage_drain() { under_load drain; }

# Cuts the power of one machine, and boots it again.
power() {
    local machine
    machine=$(target_machine)
    "$CLUSTER" node "$KUBERNETES_DIR" stop "$machine"
    sleep 15
    await_more_writes
    "$CLUSTER" node "$KUBERNETES_DIR" start "$machine"
    check_voters 3
}
stage_power() { under_load power; }

# paxos-0 and paxos-1 acknowledge a write while paxos-2 is stopped. Then their machines lose power,
# and paxos-1 boots with a snapshot of its volume that lacks the write. paxos-1 and paxos-2 are a
# majority, but must wait for paxos-0.
stage_restored_volume() {
    local log first second pod
    log=$(k get pvc data-paxos-1 --output 'jsonpath={.spec.volumeName}')
    log=$KUBERNETES_DIR/cluster/volumes/$log/log
    k exec paxos-0 -- paxos put restored old
    k scale statefulset/paxos --replicas 1
    k wait --for delete --timeout 1m pod/paxos-1 pod/paxos-2
    rm -rf "$WORK/snapshot"
    cp -a "$log" "$WORK/snapshot"
    k scale statefulset/paxos --replicas 2
    until_true "two pods acknowledge a write" k exec paxos-0 -- paxos put restored acknowledged

    first=$(machine_of --field-selector metadata.name=paxos-0)
    second=$(machine_of --field-selector metadata.name=paxos-1)
    "$CLUSTER" node "$KUBERNETES_DIR" stop "$first"
    "$CLUSTER" node "$KUBERNETES_DIR" stop "$second"
    # Overwriting the files keeps their birth times, as the restore of a disk does.
    cp -a "$WORK/snapshot/." "$log"
    k scale statefulset/paxos --replicas 3
    until_true "paxos-2 runs" k exec paxos-2 -- paxos version
    "$CLUSTER" node "$KUBERNETES_DIR" start "$second"
    until_true "paxos-1 reaches paxos-2" reaches_two_acceptors paxos-1
    refused "host has booted" k exec paxos-1 -- paxos status
    refused no_quorum k exec paxos-1 -- paxos get restored --timeout 3s

    "$CLUSTER" node "$KUBERNETES_DIR" start "$first"
    check_voters 3
    for pod in paxos-0 paxos-1 paxos-2; do
        [ "$(k exec $pod -- paxos get restored)" = acknowledged ] ||
            fail "$pod has lost the acknowledged write"
    done
    k rollout status --timeout 4m deployment/application
}

reaches_two_acceptors() {
    { k exec "$1" -- paxos status --output json || true; } |
        jq --exit-status '[.members[] | select(.state == "up")] | length == 2' | grep -q true
}

# Deletes all pods at once. The outage ends when the second new pod writes its first log line.
all_pods() {
    local pod
    k delete pods --selector app.kubernetes.io/name=paxos
    check_voters 3
    # shellcheck disable=SC2034 # For under_load.
    outage_end=$(for pod in paxos-0 paxos-1 paxos-2; do
        date +%s%3N --date "$(k logs --timestamps $pod | awk 'NR == 1 { print $1 }')"
    done | sort -n | sed -n 2p)
}
stage_all_pods() { under_load all_pods; }

# When the kubelet applies fsGroup to a volume, the node's private key becomes readable by the
# group. The node must correct that, and start.
fs_group() {
    local volume
    volume=$(k get pvc data-paxos-1 --output 'jsonpath={.spec.volumeName}')
    # Remove the group's write permission and the setgid bit, so that the kubelet applies fsGroup.
    chmod 00755 "$KUBERNETES_DIR/cluster/volumes/$volume"
    k delete pod paxos-1
    check_voters 3
    prints "made the key private again" k logs paxos-1 || fail "the kubelet did not apply fsGroup"
    paxos-ctl plan inventory/kubernetes.yaml
}
stage_fs_group() { under_load fs_group; }

# Scaling the StatefulSet by hand must be harmless. Then three mistakes must be refused: a misspelt
# setting, overwriting the Secret with the CAs, and removing pods that are still members.
stage_scale() {
    k scale statefulset/paxos --replicas 4
    until_true "paxos-3 waits" prints "waiting to be added" k exec paxos-3 -- paxos status
    [ "$(k get pdb paxos --output 'jsonpath={.status.disruptionsAllowed}')" = 1 ] ||
        fail "a pod that is not a member yet blocks evictions"
    run_operations_guide "Grow and shrink with Helm" 3
    k wait --for delete --timeout 1m pod/paxos-3
    refused "log_levle" helm upgrade paxos k8s/chart -n paxos --reuse-values \
        --set settings.log_levle=debug
    refused "holds the CAs" paxos-ctl k8s secret application --apply --name paxos-keys \
        inventory/kubernetes.yaml
    refused "has 3 members" helm upgrade paxos k8s/chart -n paxos --reuse-values \
        --set replicas=1,controller.enabled=false
}

resize() {
    run_operations_guide "Grow and shrink with Helm" 1
    check_voters 5
    run_operations_guide "Grow and shrink with Helm" 2
    check_voters 3
}

# The ids of removed members cannot be reused, so growing a second time needs new ids.
regrow() {
    local grow=(helm upgrade paxos k8s/chart -n paxos --reuse-values --set replicas=5 --wait)
    refused "add --set ids.paxos-3=10,ids.paxos-4=11" "${grow[@]}"
    "${grow[@]}" --set ids.paxos-3=10,ids.paxos-4=11
    check_voters 5
    run_operations_guide "Grow and shrink with Helm" 2
    check_voters 3
}

stage_resize() {
    under_load resize
    under_load regrow
}

inventory_resize() {
    run_operations_guide "Grow and shrink with an inventory" 1
    check_voters 5
    run_operations_guide "Grow and shrink with an inventory" 2
    check_voters 3
}
stage_inventory_resize() { under_load inventory_resize; }

lost_volume() {
    run_operations_guide "A volume is lost"
    check_voters 3
    prints "lost with its log" paxos-ctl keys list --all inventory/kubernetes.yaml ||
        fail "the lost key was not revoked"
}
stage_lost_volume() { under_load lost_volume; }

# If the Secret with the CAs is lost, the chart must not create new CAs.
stage_lost_secret() {
    k delete secret paxos-keys
    helm upgrade paxos k8s/chart -n paxos --reuse-values --no-hooks
    until_true "the Job refuses" prints "creating the cluster again" \
        k logs --selector app.kubernetes.io/name=paxos-job --tail 20
    ! k get secret paxos-keys 2>/dev/null || fail "new keys were made"
    run_operations_guide "The Secret with the CAs is lost" 2
    paxos snapshot info latest.snapshot
    run_operations_guide "The Secret with the CAs is lost" 1
    helm upgrade paxos k8s/chart -n paxos --reuse-values --wait
    check_voters 3
}

stage_restore() {
    k exec paxos-0 -- paxos put app/before-restore kept
    until_true "paxos-0 has it" prints kept k exec paxos-0 -- paxos get app/before-restore
    # Lose the quorum. The manual's commands then back up the remaining node, and restore from that.
    k scale statefulset/paxos --replicas 1
    k wait --for delete --timeout 1m pod/paxos-1 pod/paxos-2
    run_operations_guide "Restore, or a lost quorum" 1
    run_operations_guide "Restore, or a lost quorum" 2
    check_voters 3
    until_true "the application reads restored data" prints kept in_sidecar get app/before-restore
}

# This Kubernetes cannot expand volumes, so only the commands that change the StatefulSet are run.
volume_size() {
    run_operations_guide "Grow the volumes" 2
    check_voters 3
}
stage_volume_size() { under_load volume_size; }

stage_uninstall() {
    run_operations_guide "Uninstall"
    run_install_guide "Install with Helm"
}

# Commands for a second cluster of the same name must not use the keys of the first.
stage_second_cluster() {
    kubectl create namespace second
    sed 's/namespace: paxos/namespace: second/' inventory/kubernetes.yaml >inventory/second.yaml
    kubectl apply --namespace second --kustomize k8s/base
    refused "to deploy a second cluster" paxos-ctl k8s reconcile inventory/second.yaml --yes
    refused "for a second cluster" paxos-ctl destroy inventory/second.yaml --confirm kubernetes
    paxos-ctl deploy inventory/second.yaml --yes --keys-dir keys/second
    kubectl delete namespace second
}

# The production overlay allows one pod per machine, so with two machines one pod must stay pending.
stage_production() {
    local placed
    kubectl create namespace production
    kubectl label --overwrite nodes node1 node2 pool=two
    kubectl kustomize k8s/overlays/production |
        sed -e "s/cpu: \"1\"/cpu: 10m/; s/4Gi/128Mi/" \
            -e 's/^      serviceAccountName:.*/&\n      nodeSelector: {pool: two}/' |
        kubectl apply --namespace production --filename -
    until_true "a pod cannot be scheduled" prints "topology spread" \
        kubectl describe pods --namespace production
    placed=$(kubectl get pods --namespace production --output 'jsonpath={..spec.nodeName}')
    [ "$(wc -w <<<"$placed")" -le 2 ] || fail "the pods are on $placed"
    kubectl delete namespace production
}

upgrade() {
    run_operations_guide "Upgrade" 2
    paxos-ctl status inventory/kubernetes.yaml || [ $? = 2 ]
    check_voters 3
    run_operations_guide "Upgrade" 3
    check_voters 3
    check_version_is_raised
}

# Installs an earlier release from its own manifests, and upgrades it under load.
stage_upgrade() {
    empty_namespace
    node_image old "${OLD_PAXOS:?}"
    git -C "$ROOT" archive --prefix old/ "$OLD_COMMIT" k8s | tar -x
    sed -i 's/image: paxos:.*/image: paxos:old/' old/k8s/base/*.yaml old/k8s/examples/*.yaml
    k apply --kustomize old/k8s/base
    until_true "the pods run" k wait --for 'jsonpath={.status.phase}=Running' pod paxos-{0,1,2}
    "${OLD_PAXOS_CTL:?}" deploy inventory/kubernetes.yaml --yes
    "$OLD_PAXOS_CTL" keys issue application --role write inventory/kubernetes.yaml
    "$OLD_PAXOS_CTL" k8s secret application inventory/kubernetes.yaml | k apply --filename -
    k apply --filename old/k8s/examples/application.yaml
    k rollout status --timeout 4m deployment/application
    under_load upgrade
    paxos-ctl k8s secret application --apply inventory/kubernetes.yaml
    check_no_key_in_annotations
}
