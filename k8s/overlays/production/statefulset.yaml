- op: replace
  path: /spec/template/spec/topologySpreadConstraints/0/whenUnsatisfiable
  value: DoNotSchedule
# Set this to the number of pods. Otherwise three pods could share two Kubernetes nodes.
- op: add
  path: /spec/template/spec/topologySpreadConstraints/0/minDomains
  value: 3
- op: add
  path: /spec/template/spec/topologySpreadConstraints/-
  value:
    maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels:
        app.kubernetes.io/name: paxos
        app.kubernetes.io/instance: paxos
- op: replace
  path: /spec/template/spec/containers/0/resources
  value:
    requests:
      cpu: '1'
      memory: 4Gi
    limits:
      memory: 4Gi
- op: replace
  path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage
  value: 100Gi
