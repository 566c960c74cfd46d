{{- if (.Values.etcd).enabled }}
{{- $etcd := include "paxos.etcd" . | fromJson }}
{{- range $name := list $etcd.service $etcd.headlessService | uniq }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "paxos.etcdLabels" $ | nindent 4 }}
  {{- if and (eq $name $etcd.service) $etcd.serviceAnnotations }}
  annotations:
    {{- toYaml $etcd.serviceAnnotations | nindent 4 }}
  {{- end }}
spec:
  {{- if eq $name $etcd.headlessService }}
  clusterIP: None
  publishNotReadyAddresses: true
  {{- else }}
  type: {{ $etcd.serviceType }}
  {{- end }}
  selector:
    {{- include "paxos.etcdLabels" $ | nindent 4 }}
  ports:
  - {name: client, port: 2379, targetPort: etcd}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ quote $etcd.name }}
  labels:
    {{- include "paxos.etcdLabels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "paxos.etcdLabels" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
  - ports: [{port: etcd}]
    {{- with $etcd.allowFrom }}
    from:
    {{- toYaml . | nindent 4 }}
    {{- end }}
  - ports: [{port: http}]
    from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: {{ .Values.networkPolicy.monitoringNamespace | quote }}
  egress:
  - ports: [{port: ssh}]
    to:
    - podSelector:
        matchLabels:
          {{- include "paxos.labels" . | nindent 10 }}
  - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
{{- end }}
{{- if .Values.podMonitor.enabled }}
---
# Without the label `cluster`, by which the alerts tell nodes from sidecars.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ quote $etcd.name }}
  labels:
    {{- merge (include "paxos.etcdLabels" . | fromYaml) (.Values.podMonitor.labels | default dict) | toYaml | nindent 4 }}
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "paxos.etcdLabels" . | nindent 6 }}
  podMetricsEndpoints:
  - {port: http, path: /metrics, interval: {{ .Values.podMonitor.interval | quote }}}
{{- end }}
{{- end }}
