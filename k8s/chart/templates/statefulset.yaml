apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name | quote }}
  labels:
    {{- include "paxos.labels" . | nindent 4 }}
  {{- if (.Values.controller).enabled }}
  annotations:
    paxos/deploy-job: {{ include "paxos.jobName" (list . "deploy") }}
  {{- end }}
spec:
  serviceName: {{ .Release.Name | quote }}
  replicas: {{ .Values.replicas }}
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      {{- include "paxos.labels" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- merge (include "paxos.labels" . | fromYaml) (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      annotations:
        {{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" "7023" "prometheus.io/path" "/metrics" }}
        {{- mergeOverwrite $scrape (.Values.podAnnotations | default dict) | toYaml | nindent 8 }}
    spec:
      serviceAccountName: {{ .Release.Name | quote }}
      automountServiceAccountToken: false
      {{- include "paxos.podCommon" . | nindent 6 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- include "paxos.affinity" (list (include "paxos.labels" .) .Values.affinity) | nindent 6 }}
      terminationGracePeriodSeconds: 30
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: {{ .Values.spread }}
        {{- if eq .Values.spread "DoNotSchedule" }}
        minDomains: {{ .Values.replicas }}
        {{- end }}
        labelSelector:
          matchLabels:
            {{- include "paxos.labels" . | nindent 12 }}
      containers:
      - name: paxos
        image: {{ include "paxos.image" . }}
        args:
        - node
        - --config
        - /etc/paxos/config.yaml
        - --wait-for-keys
        ports:
        - name: ssh
          containerPort: 7022
        - name: http
          containerPort: 7023
        startupProbe:
          httpGet:
            path: /startupz
            port: http
          periodSeconds: 2
          timeoutSeconds: 2
          failureThreshold: 900
        livenessProbe:
          httpGet:
            path: /livez
            port: http
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        readinessProbe:
          httpGet:
            path: /readyz
            port: http
          periodSeconds: 3
          timeoutSeconds: 2
          failureThreshold: 3
        resources:
          {{- toYaml .Values.resources | nindent 10 }}
        {{- include "paxos.containerSecurity" . | nindent 8 }}
        volumeMounts:
        - name: config
          mountPath: /etc/paxos
          readOnly: true
        - name: data
          mountPath: /var/lib/paxos
      volumes:
      - name: config
        configMap:
          name: {{ .Release.Name | quote }}
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes:
      - ReadWriteOnce
      {{- with .Values.storage.className }}
      storageClassName: {{ . | quote }}
      {{- end }}
      resources:
        requests:
          storage: {{ .Values.storage.size | quote }}
