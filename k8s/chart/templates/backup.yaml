{{- if (.Values.backup).enabled }}
{{- $backup := .Values.backup }}
{{- $claim := $backup.existingClaim | default (printf "%s-backups" .Release.Name) }}
{{- $save := list "snapshot" "save" "/backups/" "--keep" ($backup.keep | default 7 | int | toString) }}
{{- $pod := include "paxos.clientPod" (list . (printf "%s-backup" .Release.Name) $save $claim) }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ printf "%s-backup" (trunc 44 .Release.Name | trimSuffix "-") | quote }}
  labels:
    {{- include "paxos.jobLabels" . | nindent 4 }}
spec:
  schedule: {{ $backup.schedule | default "47 2 * * *" | quote }}
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 43200
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 3600
      template:
        {{- $pod | nindent 8 }}
{{- if not $backup.existingClaim }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $claim | quote }}
  labels:
    {{- include "paxos.jobLabels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with $backup.className }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests:
      storage: {{ $backup.size | default "10Gi" | quote }}
{{- if not (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $claim) }}
---
# Takes the first backup. `helm --wait` waits until the claim is bound, which may need a pod that
# uses it. `helm template` and rollbacks recreate this Job, so its backup file is named so that it
# does not count towards `keep`, and the Job's name changes only when its pod spec does.
{{- $saveFirst := list "snapshot" "save" "/backups/first-$(POD_NAME).snapshot" }}
{{- $first := include "paxos.clientPod" (list . (printf "%s-backup" .Release.Name) $saveFirst $claim) }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ printf "%s-backup-%s" (trunc 44 .Release.Name | trimSuffix "-") (sha256sum $first | trunc 8) | quote }}
  labels:
    {{- include "paxos.jobLabels" . | nindent 4 }}
spec:
  backoffLimit: 3
  activeDeadlineSeconds: 3600
  template:
    {{- $first | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}
