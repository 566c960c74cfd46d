# Three nodes in the current namespace:
#
#   kubectl apply -k k8s/base
#
# docs/start/kubernetes.md has the whole way. For other names, ports or numbers of nodes, let
# `paxos-ctl k8s render` write the manifests from an inventory.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- serviceaccount.yaml
- configmap.yaml
- service.yaml
- pod-services.yaml
- networkpolicy.yaml
- poddisruptionbudget.yaml
- statefulset.yaml
