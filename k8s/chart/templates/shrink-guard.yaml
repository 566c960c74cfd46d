{{- $installed := printf "%s-guard" .Release.Name | quote }}
{{- $replicas := int .Values.replicas }}
# Holds an error message for each replica count that would delete pods of this revision.
# `paxos` prints it as an unknown command, and shortens it if it is longer than 40 characters.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $installed }}
  labels:
    {{- include "paxos.jobLabels" . | nindent 4 }}
data:
  {{- range $fewer := until $replicas }}
  replicas_{{ $fewer }}: remove members first; this deletes pods
  {{- end }}
{{- if not (.Values.controller).enabled }}
{{- $isUnchecked := and (eq (include "paxos.installedMembers" . | int) 0) (ne (int .Values.shrunkTo) $replicas) }}
{{- $hooks := ternary "pre-rollback,pre-upgrade" "pre-rollback" $isUnchecked }}
{{- $default := printf "%s-guard-default" .Release.Name | quote }}
---
# Without the controller, members are not removed automatically, so a rollback or a sync of `helm
# template` must fail if it would delete pods. The guard pod has no shell and no permissions. It
# succeeds with the default argument below, and fails if the installed ConfigMap overrides that
# argument with an error message.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $default }}
  labels:
    {{- include "paxos.jobLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hooks }}
    helm.sh/hook-weight: '-1'
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  replicas_{{ $replicas }}: --version
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "paxos.jobName" (list . "guard") }}
  labels:
    {{- include "paxos.jobLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hooks }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 600
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        {{- include "paxos.jobLabels" . | nindent 8 }}
    spec:
      # The chart's own is not there yet at the first sync.
      serviceAccountName: default
      automountServiceAccountToken: false
      restartPolicy: Never
      {{- include "paxos.podCommon" . | nindent 6 }}
      containers:
      - name: paxos
        image: {{ include "paxos.image" . }}
        args: ['$(replicas_{{ $replicas }})']
        # The last source of a variable wins.
        envFrom:
        - configMapRef: {name: {{ $default }}}
        - configMapRef: {name: {{ $installed }}, optional: true}
        resources:
          requests: {cpu: 10m, memory: 32Mi}
          limits: {memory: 64Mi}
        {{- include "paxos.containerSecurity" . | nindent 8 }}
{{- end }}
