{{- $installed := include "paxos.installedMembers" . | int }}
{{- $replicas := int .Values.replicas }}
{{- if and (gt $installed $replicas) (not (.Values.controller).enabled) (ne (int .Values.shrunkTo) $replicas) }}
{{- fail (printf "the cluster has %d members, and replicas=%d would delete pods that vote; remove the members first (paxos-ctl deploy --remove POD), then add --set shrunkTo=%d" $installed $replicas $replicas) }}
{{- end }}
{{- if and (int .Values.shrunkTo) (lt (int .Values.shrunkTo) $replicas) }}
{{- fail "shrunkTo must be reset before scaling up; add --set shrunkTo=0" }}
{{- end }}
{{- $before := lookup "v1" "ConfigMap" .Release.Namespace .Release.Name }}
{{- $used := dig "metadata" "annotations" "paxos/highest-id" $installed $before | int }}
{{- $highest := $used }}
{{- $newIds := list }}
{{- $members := list }}
{{- range $ordinal := until (int .Values.replicas) }}
{{- $pod := printf "%s-%d" $.Release.Name $ordinal }}
{{- $address := printf "%s.%s:7022" $pod $.Release.Name }}
{{- $id := dig $pod (add1 $ordinal) ($.Values.ids | default dict) | int }}
{{- $members = append $members (dict "name" $pod "id" $id "address" $address) }}
{{- $highest = max $highest $id }}
{{- if and (ge $ordinal $installed) (le $id $used) }}
{{- $newIds = append $newIds (printf "ids.%s=%d" $pod (add $used $replicas (len $newIds))) }}
{{- end }}
{{- end }}
{{- if $newIds }}
{{- fail (printf "the new pods would reuse the ids of removed members; add --set %s" (join "," $newIds)) }}
{{- end }}
{{- $settings := dict
    "cluster" .Values.cluster
    "members" $members
    "listen" (list "0.0.0.0:7022" "[::]:7022")
    "http" "0.0.0.0:7023"
    "data_dir" "/var/lib/paxos"
    "keys_dir" "/var/lib/paxos/keys" }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name | quote }}
  labels:
    {{- include "paxos.labels" . | nindent 4 }}
  {{- if gt (int $highest) $replicas }}
  annotations:
    paxos/highest-id: {{ quote $highest }}
  {{- end }}
data:
  config.yaml: |
    {{- mergeOverwrite $settings .Values.settings | toYaml | nindent 4 }}
  {{- if (.Values.controller).enabled }}
  inventory.yaml: |
    {{- include "paxos.inventory" . | nindent 4 }}
  {{- end }}
