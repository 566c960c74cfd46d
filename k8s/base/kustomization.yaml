# Three nodes in the current namespace:
#
#   kubectl apply -k k8s/base
#
# See docs/start/kubernetes.md for the full procedure. For different names, ports or numbers of
# nodes, generate the manifests from an inventory with `paxos-ctl k8s render`.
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
