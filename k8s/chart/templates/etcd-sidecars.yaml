{{- if (.Values.etcd).enabled }}
{{- include "paxos.etcdChecks" . }}
{{- $etcd := include "paxos.etcd" . | fromJson }}
{{- $domain := printf "%s.%s.%s" $etcd.headlessService .Release.Namespace $etcd.memberDomain }}
{{- $members := list }}
{{- range $ordinal := until (int $etcd.replicas) }}
{{- $members = append $members (printf "https://%s-%d.%s:2379" $etcd.name $ordinal $domain) }}
{{- end }}
{{- if $etcd.users }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ printf "%s-users" $etcd.name | quote }}
  labels:
    {{- include "paxos.etcdLabels" . | nindent 4 }}
data:
  {{- /* A user name may contain any character, so the password file is named after its hash. */}}
  users.yaml: |
    {{- range $name, $user := $etcd.users }}
    {{ quote $name }}:
      rights: {{ quote $user.rights }}
      {{- if $user.password }}
      password_file: password-{{ sha256sum $name }}
      {{- end }}
    {{- end }}
---
{{- end }}
# Sidecars keep no data, but need stable names because a member's id is derived from its URL.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $etcd.name }}
  labels:
    {{- include "paxos.etcdLabels" . | nindent 4 }}
spec:
  serviceName: {{ quote $etcd.headlessService }}
  replicas: {{ $etcd.replicas }}
  podManagementPolicy: Parallel
  # DNS caches give a recreated pod's old address for this long. A faster rollout would leave
  # clients of the members' names without any address that works.
  minReadySeconds: 30
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      {{- include "paxos.etcdLabels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "paxos.etcdLabels" . | fromYaml) (dict "paxos-client" "true") (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      annotations:
        {{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" "7023" "prometheus.io/path" "/metrics" }}
        {{- mergeOverwrite $scrape (.Values.podAnnotations | default dict) | toYaml | nindent 8 }}
    spec:
      serviceAccountName: {{ .Release.Name | quote }}
      automountServiceAccountToken: false
      {{- include "paxos.podCommon" . | nindent 6 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- include "paxos.affinity" (list (include "paxos.etcdLabels" .) $etcd.affinity) | nindent 6 }}
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: {{ .Values.spread }}
        labelSelector:
          matchLabels:
            {{- include "paxos.etcdLabels" . | nindent 12 }}
      containers:
      - name: paxos
        image: {{ include "paxos.image" . }}
        args:
        - sidecar
        - --socket=off
        - --api-socket=off
        {{- range $key, $value := merge $etcd.settings (dict "http" "0.0.0.0:7023" "etcd_listen" "0.0.0.0:2379") }}
        - {{ printf "--%s=%s" (replace "_" "-" $key) (toJson $value | trimAll "\"") | quote }}
        {{- end }}
        - --etcd-cert=/etc/paxos-tls/tls.crt
        - --etcd-key=/etc/paxos-tls/tls.key
        {{- if ($etcd.clientCA).secret }}
        - --etcd-client-ca=/etc/paxos-tls/ca.crt
        {{- end }}
        {{- if ($etcd.clientCRL).secret }}
        - --etcd-client-crl=/etc/paxos-tls/ca.crl
        {{- end }}
        {{- if $etcd.users }}
        - --etcd-users=/etc/paxos-users/users.yaml
        {{- end }}
        - --etcd-advertise=https://$(POD_NAME).{{ $domain }}:2379
        - --etcd-members={{ join "," $members }}
        {{- with $etcd.awaitImport }}
        - {{ printf "--etcd-await-import=%v" . | replace "$" "$$" | quote }}
        {{- end }}
        env:
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        ports:
        - {name: etcd, containerPort: 2379}
        - {name: http, containerPort: 7023}
        startupProbe:
          httpGet: {path: /startupz, port: http}
          periodSeconds: 2
          timeoutSeconds: 2
          failureThreshold: 900
        livenessProbe:
          httpGet: {path: /livez, port: http}
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        readinessProbe:
          httpGet: {path: /readyz, port: http}
          periodSeconds: 3
          timeoutSeconds: 2
          failureThreshold: 3
        resources:
          {{- toYaml $etcd.resources | nindent 10 }}
        {{- include "paxos.containerSecurity" . | nindent 8 }}
        volumeMounts:
        - {name: key, mountPath: /etc/paxos-client, readOnly: true}
        - {name: tls, mountPath: /etc/paxos-tls, readOnly: true}
        {{- if $etcd.users }}
        - {name: users, mountPath: /etc/paxos-users, readOnly: true}
        {{- end }}
      volumes:
      - name: key
        secret: {secretName: {{ quote $etcd.credentialsSecret }}, defaultMode: 288}
      - name: tls
        projected:
          defaultMode: 288
          sources:
          - secret:
              name: {{ quote $etcd.tlsSecret }}
              items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]
          {{- range $file, $from := dict "ca.crt" $etcd.clientCA "ca.crl" $etcd.clientCRL }}
          {{- if ($from).secret }}
          - secret:
              name: {{ quote $from.secret }}
              items: [{key: {{ $from.key | default $file | quote }}, path: {{ $file }}}]
          {{- end }}
          {{- end }}
      {{- if $etcd.users }}
      - name: users
        projected:
          defaultMode: 288
          sources:
          - configMap: {name: {{ printf "%s-users" $etcd.name | quote }}}
          {{- range $name, $user := $etcd.users }}
          {{- with $user.password }}
          - secret:
              name: {{ quote .secret }}
              items: [{key: {{ .key | default "password" | quote }}, path: password-{{ sha256sum $name }}}]
          {{- end }}
          {{- end }}
      {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote $etcd.name }}
  labels:
    {{- include "paxos.etcdLabels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "paxos.etcdLabels" . | nindent 6 }}
{{- end }}
