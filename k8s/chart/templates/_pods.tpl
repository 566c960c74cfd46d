{{/* The names of the nodes' pods, as a JSON array. */}}
{{- define "paxos.pods" -}}
{{- $pods := list }}
{{- range $ordinal := until (int .Values.replicas) }}
{{- $pods = append $pods (printf "%s-%d" $.Release.Name $ordinal) }}
{{- end }}
{{- toJson $pods }}
{{- end }}

{{/* How many members the installed release has; 0 where Helm cannot ask Kubernetes. */}}
{{- define "paxos.installedMembers" -}}
{{- $map := lookup "v1" "ConfigMap" .Release.Namespace .Release.Name }}
{{- dig "data" "config.yaml" "" $map | fromYaml | dig "members" list | len }}
{{- end }}

{{- define "paxos.image" -}}
{{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
{{- end }}

{{/* Fields shared by all pod specs. `--reuse-values` of an older release lacks new values. */}}
{{- define "paxos.podCommon" -}}
enableServiceLinks: false
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
{{- toYaml . | nindent 0 }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations:
{{- toYaml . | nindent 0 }}
{{- end }}
{{- $context := dict
    "runAsNonRoot" true
    "fsGroupChangePolicy" "OnRootMismatch"
    "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if not .Values.anyUid }}
{{- $context = merge $context (dict "runAsUser" 65532 "runAsGroup" 65532 "fsGroup" 65532) }}
{{- end }}
securityContext:
  {{- mergeOverwrite $context (.Values.podSecurityContext | default dict) | toYaml | nindent 2 }}
{{- end }}

{{/*
The user's affinity, plus a preference for separate machines: (list LABELS AFFINITY). A topology
spread constraint alone can lose against the scheduler's other preferences.
*/}}
{{- define "paxos.affinity" -}}
{{- $affinity := index . 1 | default dict | deepCopy }}
{{- $selector := dict "matchLabels" (index . 0 | fromYaml) }}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
{{- $anti := $affinity.podAntiAffinity | default dict }}
{{- $key := "preferredDuringSchedulingIgnoredDuringExecution" }}
{{- $_ := set $anti $key (append (get $anti $key | default list) (dict "weight" 100 "podAffinityTerm" $term)) }}
{{- $_ := set $affinity "podAntiAffinity" $anti -}}
affinity:
  {{- toYaml $affinity | nindent 2 }}
{{- end }}

{{- define "paxos.containerSecurity" -}}
{{- $context := dict
    "allowPrivilegeEscalation" false
    "readOnlyRootFilesystem" true
    "capabilities" (dict "drop" (list "ALL")) -}}
securityContext:
  {{- mergeOverwrite $context (.Values.securityContext | default dict) | toYaml | nindent 2 }}
{{- end }}

{{/* Labels for pods that are not nodes. The nodes' selectors must not match them. */}}
{{- define "paxos.jobLabels" -}}
app.kubernetes.io/name: paxos-job
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* A Job's spec is immutable, so the Job gets a new name whenever its spec changes. */}}
{{- define "paxos.jobName" -}}
{{- $root := index . 0 }}
{{- $sum := list $root.Values $root.Chart.Version $root.Release.Revision | toJson | sha256sum }}
{{- printf "%s-%s-%s" (trunc 44 $root.Release.Name | trimSuffix "-") (index . 1) (trunc 8 $sum) | quote }}
{{- end }}

{{/* The template of a pod that runs `paxos`: (list . SECRET ARGUMENTS CLAIM). */}}
{{- define "paxos.clientPod" -}}
{{- $root := index . 0 -}}
metadata:
  labels:
    {{- include "paxos.jobLabels" $root | nindent 4 }}
    paxos-client: 'true'
spec:
  serviceAccountName: {{ $root.Release.Name | quote }}
  automountServiceAccountToken: false
  restartPolicy: Never
  {{- include "paxos.podCommon" $root | nindent 2 }}
  containers:
  - name: paxos
    image: {{ include "paxos.image" $root }}
    args: {{ concat (list "-F" "/etc/paxos-client/ssh_config") (index . 2) | toJson }}
    env:
    - name: POD_NAME
      valueFrom: {fieldRef: {fieldPath: metadata.name}}
    resources:
      requests: {cpu: 50m, memory: 128Mi}
      limits: {memory: 128Mi}
    {{- include "paxos.containerSecurity" $root | nindent 4 }}
    volumeMounts:
    - {name: key, mountPath: /etc/paxos-client, readOnly: true}
    {{- if index . 3 }}
    - {name: backups, mountPath: /backups}
    {{- end }}
  volumes:
  - name: key
    secret: {secretName: {{ index . 1 | quote }}, defaultMode: 288}
  {{- with index . 3 }}
  - name: backups
    persistentVolumeClaim: {claimName: {{ quote . }}}
  {{- end }}
{{- end }}
