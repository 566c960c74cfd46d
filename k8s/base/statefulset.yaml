apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: paxos
  labels:
    app.kubernetes.io/name: paxos
    app.kubernetes.io/instance: paxos
spec:
  serviceName: paxos
  # Must match the number of members in the ConfigMap. Extra pods wait until they are added.
  replicas: 3
  # A node becomes ready only with a quorum, so no pod may wait for the one before it.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app.kubernetes.io/name: paxos
      app.kubernetes.io/instance: paxos
  template:
    metadata:
      labels:
        app.kubernetes.io/name: paxos
        app.kubernetes.io/instance: paxos
      annotations:
        prometheus.io/scrape: 'true'
        prometheus.io/port: '7023'
        prometheus.io/path: /metrics
    spec:
      serviceAccountName: paxos
      automountServiceAccountToken: false
      enableServiceLinks: false
      # SIGTERM transfers leadership and stops the node, normally within a second.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      # Together, these two preferences outweigh the scheduler's others, such as a machine that is
      # idle or has the image. They are not requirements, so that pods still start on a single
      # machine, or next to their volumes. overlays/production requires a machine for each pod.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: paxos
                  app.kubernetes.io/instance: paxos
      topologySpreadConstraints:
      - maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
        labelSelector:
          matchLabels:
            app.kubernetes.io/name: paxos
            app.kubernetes.io/instance: paxos
      containers:
      - name: paxos
        image: paxos:0.8.0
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
        # Reading a long log takes minutes. The container is restarted after half an hour.
        startupProbe:
          httpGet:
            path: /startupz
            port: http
          periodSeconds: 2
          timeoutSeconds: 2
          failureThreshold: 900
        # Fails only if the process hangs, because a restart cannot fix a disk or a lost quorum.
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
        # There is no CPU limit, because a throttled leader misses its heartbeats. All data is held
        # in memory, so set the memory to several times the size of your data.
        resources:
          requests:
            cpu: 250m
            memory: 512Mi
          limits:
            memory: 512Mi
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
        volumeMounts:
        # Mount the whole directory, because a file mounted with subPath is never updated.
        - name: config
          mountPath: /etc/paxos
          readOnly: true
        - name: data
          mountPath: /var/lib/paxos
      volumes:
      - name: config
        configMap:
          name: paxos
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 10Gi
