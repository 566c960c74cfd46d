# Each pod on a Kubernetes node of its own, spread over zones, with more memory and disk. This is an
# example: copy it and set what your cluster has.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- ../../base
# components:
# - ../../components/podmonitor
# images:
# - name: paxos
#   newName: registry.example.org/paxos
#   newTag: 0.8.0
patches:
- path: statefulset.yaml
  target:
    kind: StatefulSet
    name: paxos
