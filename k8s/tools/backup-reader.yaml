# A pod that mounts the chart's backup volume, so that you can download a backup. See
# docs/run/kubernetes-operations.md.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: backup-reader
  labels:
    app.kubernetes.io/name: backup-reader
    app.kubernetes.io/instance: backup-reader
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: backup-reader
  template:
    metadata:
      labels:
        app.kubernetes.io/name: backup-reader
    spec:
      serviceAccountName: paxos
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 1
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: shell
        image: paxos-ctl:0.8.0
        command: [sleep, '86400']
        resources:
          limits:
            memory: 32Mi
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
        volumeMounts:
        - name: backups
          mountPath: /backups
          readOnly: true
      volumes:
      - name: backups
        persistentVolumeClaim:
          claimName: paxos-backups
