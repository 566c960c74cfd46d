{{- if (.Values.controller).enabled }}
{{- $deploy := list "paxos-ctl" "k8s" "reconcile" "--prune" "--yes" }}
{{- $renew := list "paxos-ctl" "keys" "renew" "--yes" }}
{{- range $name, $it := include "paxos.applications" . | fromJson }}
{{- $deploy = append $deploy (printf "--application=%s=%s=%s" $name $it.secret $it.rights) }}
{{- $renew = append $renew (printf "--secret=%s=%s" $name $it.secret) }}
{{- end }}
{{- $job := include "paxos.jobName" (list . "deploy") }}
# This Job is not a hook: with --wait, hooks run only once the pods are ready, and the pods need
# this Job to become ready.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $job }}
  labels:
    {{- include "paxos.jobLabels" . | nindent 4 }}
  annotations:
    # Argo CD has no revisions. Without this, earlier values would find their finished Job.
    argocd.argoproj.io/sync-options: Force=true,Replace=true
spec:
  # An attempt fails if a rollout replaces a pod meanwhile.
  backoffLimit: 8
  activeDeadlineSeconds: 3600
  template:
    {{- include "paxos.controllerPod" (list . $deploy) | nindent 4 }}
---
# Helm waits for hooks, and not for other Jobs.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "paxos.jobName" (list . "wait") }}
  labels:
    {{- include "paxos.jobLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 3600
  ttlSecondsAfterFinished: 3600
  template:
    {{- $wait := list "kubectl" "wait" "--for=condition=Complete" "--timeout=1h" (printf "job/%s" (trimAll "\"" $job)) }}
    {{- include "paxos.controllerPod" (list . $wait) | nindent 4 }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ printf "%s-renewal" (trunc 44 .Release.Name | trimSuffix "-") | quote }}
  labels:
    {{- include "paxos.jobLabels" . | nindent 4 }}
spec:
  schedule: {{ .Values.controller.renewalSchedule | default "17 3 * * *" | quote }}
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 43200
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 3600
      template:
        {{- include "paxos.controllerPod" (list . $renew) | nindent 8 }}
{{- end }}
