# Rules for the Prometheus Operator, and dashboards for Grafana's dashboard sidecar, which loads
# ConfigMaps with the label `grafana_dashboard`:
#
#   kubectl apply -n monitoring -k k8s/monitoring
#
# kube-prometheus-stack also needs the label `release` on the rules; see docs/run/monitoring.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [prometheusrule.yaml]
generatorOptions:
  disableNameSuffixHash: true
  labels: {grafana_dashboard: "1"}
configMapGenerator:
  - {name: paxos-dashboard-overview, files: [dashboards/overview.json]}
  - {name: paxos-dashboard-consensus, files: [dashboards/consensus.json]}
  - {name: paxos-dashboard-disk, files: [dashboards/disk.json]}
  - {name: paxos-dashboard-ssh, files: [dashboards/ssh.json]}
  - {name: paxos-dashboard-node, files: [dashboards/node.json]}
