{{- if (.Values.controller).enabled }}
{{- $name := printf "%s-controller" .Release.Name | quote }}
{{- $secrets := list (printf "%s-keys" .Release.Name) }}
{{- range include "paxos.applications" . | fromJson }}
{{- if has .secret $secrets }}
{{- fail (printf "Secret %s is in use; give each application its own Secret" .secret) }}
{{- end }}
{{- $secrets = append $secrets .secret }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels:
    {{- include "paxos.jobLabels" . | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels:
    {{- include "paxos.jobLabels" . | nindent 4 }}
rules:
- apiGroups: ['']
  resources: [pods]
  resourceNames: {{ include "paxos.pods" . }}
  verbs: [get]
# kubectl needs the verb "create", or "get" if it uses a WebSocket.
- apiGroups: ['']
  resources: [pods/exec]
  resourceNames: {{ include "paxos.pods" . }}
  verbs: [create, get]
- apiGroups: ['']
  resources: [pods/log]
  resourceNames: {{ include "paxos.pods" . }}
  verbs: [get]
# A server-side apply includes the name of the Secret that it creates.
- apiGroups: ['']
  resources: [secrets]
  resourceNames: {{ toJson $secrets }}
  verbs: [create, get, patch]
- apiGroups: [batch]
  resources: [jobs]
  resourceNames: [{{ include "paxos.jobName" (list . "deploy") }}]
  verbs: [get, list, watch, delete]
- apiGroups: [apps]
  resources: [statefulsets]
  resourceNames: [{{ .Release.Name | quote }}]
  verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "paxos.jobLabels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects:
- kind: ServiceAccount
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
- kind: ServiceAccount
  name: {{ printf "%s-shrink" .Release.Name | quote }}
  namespace: {{ .Release.Namespace | quote }}
{{- end }}
