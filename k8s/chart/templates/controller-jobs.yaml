{{- if (.Values.controller).enabled }}
{{- $reconcile := list "paxos-ctl" "k8s" "reconcile" "--prune" "--yes" }}
{{- $deploy := $reconcile }}
{{- $renew := list "paxos-ctl" "keys" "renew" "--yes" }}
{{- range $name, $it := include "paxos.applications" . | fromJson }}
{{- $deploy = append $deploy (printf "--application=%s=%s=%s" $name $it.secret $it.rights) }}
{{- $renew = append $renew (printf "--secret=%s=%s" $name $it.secret) }}
{{- end }}
{{- $job := include "paxos.jobName" (list . "deploy") }}
# No hook: with --wait, hooks begin only when the pods are ready, and they need this Job for that.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $job }}
  labels:
    {{- include "paxos.jobLabels" . | nindent 4 }}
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
{{- if gt (include "paxos.installedMembers" . | int) (int .Values.replicas) }}
---
# Members are removed before their pods are.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "paxos.jobName" (list . "shrink") }}
  labels:
    {{- include "paxos.jobLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 3600
  template:
    {{- include "paxos.controllerPod" (list . $reconcile) | nindent 4 }}
{{- end }}
---
# The same before a rollback to this revision. Helm does not render anew for that, so this Job looks
# whether pods would go. It first ends the Job that may still be adding their nodes. It has the
# rights of the installed revision, and that of an older chart may not look.
{{- $set := printf "kubectl get statefulset %s --output" .Release.Name }}
{{- $rollback := list
    (printf "[ \"$(kubectl auth can-i get statefulset/%s || true)\" != no ] || exit 0" .Release.Name)
    (printf "replicas=$(%s 'jsonpath={.spec.replicas}' --ignore-not-found)" $set)
    (printf "[ \"${replicas:-0}\" -gt %d ] || exit 0" (int .Values.replicas))
    (printf "job=$(%s 'jsonpath={.metadata.annotations.paxos/deploy-job}')" $set)
    "[ -z \"$job\" ] || kubectl delete job \"$job\" --cascade=foreground --ignore-not-found"
    (printf "exec %s" (join " " $reconcile)) }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "paxos.jobName" (list . "revert") }}
  labels:
    {{- include "paxos.jobLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # The locks of the ended Job may last for half a minute.
  backoffLimit: 4
  activeDeadlineSeconds: 3600
  ttlSecondsAfterFinished: 3600
  template:
    {{- include "paxos.controllerPod" (list . (list "sh" "-ec" (join "\n" $rollback))) | nindent 4 }}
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
