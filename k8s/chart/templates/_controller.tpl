{{/* The applications that get a certificate, including the chart's sidecars, as a JSON object. */}}
{{- define "paxos.applications" -}}
{{- $all := dict }}
{{- range $name, $given := .Values.controller.applications }}
{{- $_ := set $all $name (merge (deepCopy $given) (dict "secret" (printf "%s-paxos" $name))) }}
{{- end }}
{{- $_ := set $all "helm-test" (dict "rights" "read:/helm-test/" "secret" (printf "%s-test" .Release.Name)) }}
{{- if (.Values.backup).enabled }}
{{- $_ := set $all "backup" (dict "rights" "backup" "secret" (printf "%s-backup" .Release.Name)) }}
{{- end }}
{{- if and (.Values.etcd).enabled (not .Values.etcd.credentialsSecret) }}
{{- if hasKey $all "etcd-api" }}
{{- fail "the sidecars of etcd.enabled use the name etcd-api; rename that application, or set etcd.credentialsSecret" }}
{{- end }}
{{- $etcd := include "paxos.etcd" . | fromJson }}
{{- $_ := set $all "etcd-api" (dict "rights" $etcd.rights "secret" $etcd.credentialsSecret) }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{- define "paxos.inventory" -}}
{{- $hosts := dict }}
{{- range $ordinal, $pod := include "paxos.pods" . | fromJsonArray }}
{{- $_ := set $hosts $pod (dict "paxos_id" (dig $pod (add1 $ordinal) ($.Values.ids | default dict) | int)) }}
{{- end }}
{{- $vars := dict
    "paxos_cluster" .Values.cluster
    "ansible_connection" "kubernetes.core.kubectl"
    "ansible_kubectl_namespace" .Release.Namespace }}
{{- range $phase, $size := dig "quorum" dict (.Values.settings | default dict) }}
{{- $_ := set $vars (printf "paxos_quorum_%s" $phase) $size }}
{{- end }}
{{- $cas := dict }}
{{- range $name, $ca := .Values.controller.userCAs }}
{{- if $ca }}
{{- $principals := dict }}
{{- range $principal, $rights := $ca.principals }}
{{- if $rights }}
{{- $_ := set $principals $principal $rights }}
{{- end }}
{{- end }}
{{- if $principals }}
{{- $_ := set $cas $name (dict "key" $ca.key "principals" $principals) }}
{{- end }}
{{- end }}
{{- end }}
{{- if $cas }}
{{- $_ := set $vars "paxos_user_cas" $cas }}
{{- end }}
{{- dict "all" (dict "vars" $vars "hosts" $hosts) | toYaml }}
{{- end }}

{{/* The template of a pod with the controller's image and rights: (list . COMMAND). */}}
{{- define "paxos.controllerPod" -}}
{{- $root := index . 0 }}
{{- $image := $root.Values.controller.image | default dict -}}
metadata:
  labels:
    {{- include "paxos.jobLabels" $root | nindent 4 }}
  # Not from the ConfigMap, which is still the old one when members are removed.
  annotations:
    paxos/inventory: {{ include "paxos.inventory" $root | quote }}
spec:
  serviceAccountName: {{ printf "%s-controller" $root.Release.Name | quote }}
  automountServiceAccountToken: true
  restartPolicy: Never
  {{- include "paxos.podCommon" $root | nindent 2 }}
  containers:
  - name: paxos-ctl
    image: {{ printf "%s:%s" ($image.repository | default "paxos-ctl") ($image.tag | default $root.Chart.AppVersion) | quote }}
    command: {{ index . 1 | toJson }}
    env:
    - {name: PAXOS_INVENTORY, value: /etc/paxos/inventory.yaml}
    - {name: PAXOS_KEYS_SECRET, value: {{ printf "%s-keys" $root.Release.Name | quote }}}
    - {name: PAXOS_KEYS_DIR, value: /tmp/keys}
    - {name: HOME, value: /tmp}
    # Two kubectl run for each pod.
    resources:
      requests: {cpu: 100m, memory: 256Mi}
      limits: {memory: {{ add 256 (mul 96 $root.Values.replicas) }}Mi}
    {{- include "paxos.containerSecurity" $root | nindent 4 }}
    volumeMounts:
    - {name: inventory, mountPath: /etc/paxos, readOnly: true}
    - {name: memory, mountPath: /tmp}
  volumes:
  - name: inventory
    downwardAPI:
      items:
      - path: inventory.yaml
        fieldRef: {fieldPath: "metadata.annotations['paxos/inventory']"}
  - name: memory
    emptyDir: {medium: Memory, sizeLimit: 16Mi}
{{- end }}
