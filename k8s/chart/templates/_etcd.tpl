{{/* The values under `etcd` as JSON, with the defaults that `--reuse-values` of an older release lacks. */}}
{{- define "paxos.etcd" -}}
{{- $etcd := dict
    "replicas" 3
    "rights" "write,compact"
    "name" (printf "%s-etcd" .Release.Name)
    "serviceType" "ClusterIP"
    "memberDomain" "svc.cluster.local"
    "credentialsSecret" (printf "%s-etcd-api" .Release.Name)
    "settings" dict }}
{{- range $key, $value := .Values.etcd }}
{{- if $value }}
{{- $_ := set $etcd $key $value }}
{{- end }}
{{- end }}
{{- /* `false` removes a user: with `--reuse-values`, Helm keeps one that is set to null. */}}
{{- $users := dict }}
{{- range $name, $user := $etcd.users }}
{{- if $user }}
{{- $_ := set $users $name $user }}
{{- end }}
{{- end }}
{{- $_ := set $etcd "users" $users }}
{{- $resources := dict "requests" (dict "cpu" "100m" "memory" "256Mi") "limits" (dict "memory" "1Gi") }}
{{- merge $etcd (dict "service" $etcd.name "headlessService" (printf "%s-headless" $etcd.name) "resources" $resources) | toJson }}
{{- end }}

{{/* The nodes' selectors must not match these. */}}
{{- define "paxos.etcdLabels" -}}
app.kubernetes.io/name: paxos-etcd
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Rejects invalid values for which the schema cannot give a clear error. */}}
{{- define "paxos.etcdChecks" -}}
{{- $etcd := include "paxos.etcd" . | fromJson }}
{{- $hasCA := ($etcd.clientCA).secret }}
{{- if not $etcd.tlsSecret }}
{{- fail "set etcd.tlsSecret to a Secret with tls.crt and tls.key; the chart issues no X.509 certificates" }}
{{- end }}
{{- if not (or .Values.etcd.credentialsSecret (.Values.controller).enabled) }}
{{- fail "the sidecars need credentials; set controller.enabled, or etcd.credentialsSecret to a Secret created by `paxos-ctl k8s secret`" }}
{{- end }}
{{- if eq $etcd.credentialsSecret (printf "%s-keys" .Release.Name) }}
{{- fail "etcd.credentialsSecret must not be the Secret with the CAs; use a Secret created by `paxos-ctl k8s secret`" }}
{{- end }}
{{- if and ($etcd.clientCRL).secret (not $hasCA) }}
{{- fail "etcd.clientCRL needs etcd.clientCA.secret" }}
{{- end }}
{{- if and $etcd.anyCertificate (or $etcd.users (not $hasCA)) }}
{{- fail "etcd.anyCertificate needs etcd.clientCA.secret, and cannot be combined with etcd.users" }}
{{- end }}
{{- /* Otherwise removing the last user would give every certificate all rights. */}}
{{- if not (or $etcd.users $etcd.anyCertificate) }}
{{- fail "no client would be able to log in; list etcd.users, or set etcd.anyCertificate to give every certificate signed by etcd.clientCA the sidecars' permissions" }}
{{- end }}
{{- $secrets := list $etcd.tlsSecret $hasCA ($etcd.clientCRL).secret }}
{{- range $name, $user := $etcd.users }}
{{- if not (or $user.password $hasCA) }}
{{- fail (printf "the user %s cannot log in; set its password.secret, or etcd.clientCA.secret" $name) }}
{{- end }}
{{- $secrets = append $secrets ($user.password).secret }}
{{- end }}
{{- if has $etcd.credentialsSecret $secrets }}
{{- fail (printf "Secret %s is for the sidecars' credentials; keep certificates and passwords in a different Secret" $etcd.credentialsSecret) }}
{{- end }}
{{- range $key := list "name" "service" "headlessService" }}
{{- if regexMatch (printf "^%s(-[0-9]+)?$" (regexQuoteMeta $.Release.Name)) (get $etcd $key) }}
{{- fail (printf "the nodes use the name %s; choose another etcd.%s" (get $etcd $key) $key) }}
{{- end }}
{{- end }}
{{- if gt (len $etcd.name) 52 }}
{{- fail (printf "%s is too long for a StatefulSet; set etcd.name to at most 52 characters" $etcd.name) }}
{{- end }}
{{- if and (eq $etcd.service $etcd.headlessService) (ne $etcd.serviceType "ClusterIP") }}
{{- fail (printf "a %s cannot be headless; give etcd.service and etcd.headlessService different names" $etcd.serviceType) }}
{{- end }}
{{- if and $etcd.allowFrom (not .Values.networkPolicy.enabled) }}
{{- fail "etcd.allowFrom needs networkPolicy.enabled" }}
{{- end }}
{{- end }}
