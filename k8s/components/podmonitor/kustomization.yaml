# For Kubernetes clusters with the Prometheus Operator. Add it to an overlay under "components:".
# kube-prometheus-stack also needs the label `release` on the PodMonitor; see
# docs/start/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
- podmonitor.yaml
