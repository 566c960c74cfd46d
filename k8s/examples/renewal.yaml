# Renews the certificates of the pods and of an application daily; docs/reference/kubernetes.md
# says how to set it up.
#
# The job runs in its own namespace to protect the CA keys: anyone who can read Secrets or start
# pods there can become an administrator of the cluster. More people usually have access to the
# cluster's namespace.
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: paxos-renewal
  namespace: paxos-keys
  labels:
    app.kubernetes.io/name: paxos-renewal
    app.kubernetes.io/instance: paxos-renewal
automountServiceAccountToken: false
---
# The job's permissions in the cluster's namespace. List your pods and your applications' Secrets.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: paxos-renewal
  namespace: paxos
  labels:
    app.kubernetes.io/name: paxos-renewal
    app.kubernetes.io/instance: paxos-renewal
rules:
- apiGroups: ['']
  resources: [pods]
  resourceNames: [paxos-0, paxos-1, paxos-2]
  verbs: [get]
# kubectl needs the verb "create", or "get" if it uses a WebSocket.
- apiGroups: ['']
  resources: [pods/exec]
  resourceNames: [paxos-0, paxos-1, paxos-2]
  verbs: [create, get]
- apiGroups: ['']
  resources: [secrets]
  resourceNames: [paxos-client]
  verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: paxos-renewal
  namespace: paxos
  labels:
    app.kubernetes.io/name: paxos-renewal
    app.kubernetes.io/instance: paxos-renewal
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: paxos-renewal
subjects:
- kind: ServiceAccount
  name: paxos-renewal
  namespace: paxos-keys
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: paxos-renewal
  namespace: paxos-keys
  labels:
    app.kubernetes.io/name: paxos-renewal
    app.kubernetes.io/instance: paxos-renewal
data:
  # The same as inventory/kubernetes.yaml.
  inventory.yaml: |
    all:
      vars:
        paxos_cluster: kubernetes
        ansible_connection: kubernetes.core.kubectl
        ansible_kubectl_namespace: paxos
      hosts:
        paxos-0: {paxos_id: 1}
        paxos-1: {paxos_id: 2}
        paxos-2: {paxos_id: 3}
  # Runs a command with the keys directory: the CAs' private keys stay in the Secret and in memory,
  # the rest lies in the volume.
  with-keys: |
    set -eu
    mkdir -p "$HOME/keys" "$HOME/ca"
    tar -xf "$KEYS_TAR" -C "$HOME/keys"
    for key in root host-authority peer-authority operator-authority; do
        [ ! -f "$HOME/keys/$key" ] || mv "$HOME/keys/$key" "$HOME/ca"
    done
    # Only the first run fills the volume. Later ones continue with what is there.
    if [ ! -d "$PAXOS_KEYS_DIR" ]; then
        rm -rf "$PAXOS_KEYS_DIR.new"
        cp -R "$HOME/keys" "$PAXOS_KEYS_DIR.new"
        mv "$PAXOS_KEYS_DIR.new" "$PAXOS_KEYS_DIR"
    fi
    # A CA that was replaced since has its key in the volume.
    for key in "$HOME"/ca/*; do
        [ -f "$PAXOS_KEYS_DIR/${key##*/}" ] || ln -sf "$key" "$PAXOS_KEYS_DIR"
    done
    exec "$@"
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: paxos-keys
  namespace: paxos-keys
  labels:
    app.kubernetes.io/name: paxos-renewal
    app.kubernetes.io/instance: paxos-renewal
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 100Mi
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: paxos-renewal
  namespace: paxos-keys
  labels:
    app.kubernetes.io/name: paxos-renewal
    app.kubernetes.io/instance: paxos-renewal
spec:
  schedule: 17 3 * * *
  concurrencyPolicy: Forbid
  # A missed run may start up to 12 hours late.
  startingDeadlineSeconds: 43200
  jobTemplate:
    spec:
      activeDeadlineSeconds: 3600
      backoffLimit: 3
      template:
        metadata:
          labels:
            app.kubernetes.io/name: paxos-renewal
            app.kubernetes.io/instance: paxos-renewal
        spec:
          serviceAccountName: paxos-renewal
          automountServiceAccountToken: true
          enableServiceLinks: false
          restartPolicy: Never
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            # Private keys in the volume would become readable by the group.
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile:
              type: RuntimeDefault
          containers:
          - name: paxos-ctl
            image: paxos-ctl:0.8.0
            command: [sh, /etc/paxos/with-keys]
            args:
            - paxos-ctl
            - keys
            - renew
            - --yes
            # The application's name, and the Secret that its sidecar mounts. Leave both out if there
            # is none.
            - --secret
            - application=paxos-client
            env:
            - name: PAXOS_INVENTORY
              value: /etc/paxos/inventory.yaml
            - name: PAXOS_KEYS_DIR
              value: /keys/kubernetes
            - name: KEYS_TAR
              value: /secret/keys.tar
            - name: HOME
              value: /tmp
            # The job runs two kubectl processes for each pod.
            resources:
              requests:
                cpu: 100m
                memory: 512Mi
              limits:
                memory: 512Mi
            securityContext:
              allowPrivilegeEscalation: false
              readOnlyRootFilesystem: true
              capabilities:
                drop:
                - ALL
            volumeMounts:
            - name: config
              mountPath: /etc/paxos
              readOnly: true
            - name: secret
              mountPath: /secret
              readOnly: true
            - name: keys
              mountPath: /keys
            - name: memory
              mountPath: /tmp
          volumes:
          - name: config
            configMap:
              name: paxos-renewal
          - name: secret
            secret:
              secretName: paxos-keys
              # 0440: for the group only.
              defaultMode: 288
          - name: keys
            persistentVolumeClaim:
              claimName: paxos-keys
          - name: memory
            emptyDir:
              medium: Memory
              sizeLimit: 16Mi
