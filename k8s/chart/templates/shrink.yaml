{{- if (.Values.controller).enabled }}
{{- $reconcile := list "paxos-ctl" "k8s" "reconcile" "--prune" "--yes" }}
{{- $installed := include "paxos.installedMembers" . | int }}
{{- if gt $installed (int .Values.replicas) }}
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
---
{{- end }}
# Removes members when the chart cannot query the cluster: before a rollback to this revision, and
# under `helm template`. Argo CD also runs these hooks before its first sync, so they create their
# own ServiceAccount. It has the permissions that the installed revision grants it: none at first,
# and none without a controller.
{{- $hooks := ternary "pre-rollback,pre-upgrade" "pre-rollback" (eq $installed 0) }}
{{- $account := printf "%s-shrink" .Release.Name }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ quote $account }}
  labels:
    {{- include "paxos.jobLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hooks }}
    helm.sh/hook-weight: '-1'
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
automountServiceAccountToken: false
---
# If pods would be deleted, this Job first stops the Job that may still be adding their nodes. If it
# lacks the permissions to do so, it fails, like the guard in shrink-guard.yaml.
{{- $set := printf "kubectl get statefulset %s --output" .Release.Name }}
{{- $script := list
    (printf "case $(kubectl auth can-i get statefulset/%s || true) in no*)" .Release.Name)
    (printf "  [ -n \"${replicas_%d:-}\" ] || exit 0; echo \"$replicas_%d\"; exit 1;; esac" (int .Values.replicas) (int .Values.replicas))
    (printf "replicas=$(%s 'jsonpath={.spec.replicas}' --ignore-not-found)" $set)
    (printf "[ \"${replicas:-0}\" -gt %d ] || exit 0" (int .Values.replicas))
    (printf "job=$(%s 'jsonpath={.metadata.annotations.paxos/deploy-job}')" $set)
    "[ -z \"$job\" ] || kubectl delete job \"$job\" --cascade=foreground --ignore-not-found"
    (printf "exec %s" (join " " $reconcile)) }}
{{- $pod := include "paxos.controllerPod" (list . (list "sh" "-ec" (join "\n" $script))) | fromYaml }}
{{- $_ := set $pod.spec "serviceAccountName" $account }}
{{- $guard := dict "name" (printf "%s-guard" .Release.Name) "optional" true }}
{{- $_ := set (first $pod.spec.containers) "envFrom" (list (dict "configMapRef" $guard)) }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "paxos.jobName" (list . "revert") }}
  labels:
    {{- include "paxos.jobLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hooks }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # The locks of the ended Job may last for half a minute.
  backoffLimit: 4
  activeDeadlineSeconds: 3600
  ttlSecondsAfterFinished: 3600
  template:
    {{- toYaml $pod | nindent 4 }}
{{- end }}
