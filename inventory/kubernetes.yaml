# Three pods of a StatefulSet, which must run already (docs/start/kubernetes.md):
#
#   kubectl apply -n paxos -k k8s/base
#   paxos-ctl deploy inventory/kubernetes.yaml
#
# deploy gives the pods their keys, through kubectl. For pods with other names or ports, change them
# here and let `paxos-ctl k8s render` write the manifests.
all:
  vars:
    paxos_cluster: kubernetes
    ansible_connection: kubernetes.core.kubectl
    ansible_kubectl_namespace: paxos
    # The context of your kubeconfig; the current one by default.
    # ansible_kubectl_context: production
  hosts:
    # Hosts are named as their pods, and reached at POD.STATEFULSET. Ids start at 1 and never change.
    paxos-0: {paxos_id: 1}
    paxos-1: {paxos_id: 2}
    paxos-2: {paxos_id: 3}
