# An application that keeps a value in the cluster, through the sidecar in its own pod. The Secret
# holds its credentials:
#
#   paxos-ctl keys issue application --role write:app/ --valid 90d inventory/kubernetes.yaml
#   paxos-ctl k8s secret application --apply inventory/kubernetes.yaml
#   kubectl apply -n paxos -f k8s/examples/application.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: application
  labels:
    app.kubernetes.io/name: application
    app.kubernetes.io/instance: application
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: application
  labels:
    app.kubernetes.io/name: application
    app.kubernetes.io/instance: application
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: application
      app.kubernetes.io/instance: application
  template:
    metadata:
      labels:
        app.kubernetes.io/name: application
        app.kubernetes.io/instance: application
        # The cluster's NetworkPolicy lets pods with this label in.
        paxos-client: 'true'
      annotations:
        prometheus.io/scrape: 'true'
        prometheus.io/port: '7023'
        prometheus.io/path: /metrics
    spec:
      serviceAccountName: application
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The fsGroup may read the credentials and open the sockets.
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      initContainers:
      # A native sidecar: it starts before the application, and stops after it.
      - name: paxos
        image: paxos:0.8.0
        restartPolicy: Always
        args:
        - sidecar
        - --http
        - 0.0.0.0:7023
        # etcd's API, for software in this pod: see docs/use/etcd.md. Leave it out if you need none.
        # If you use it, raise the memory limit below: see docs/reference/limits.md.
        - --etcd-socket
        - /run/paxos/etcd.sock
        env:
        # For `kubectl exec deployment/application -c paxos -- paxos get app/greeting`.
        - name: PAXOS_SOCKET
          value: /run/paxos/paxos.sock
        # Return freed memory after 10 ms instead of a second, to stay within the limit below.
        - name: MIMALLOC_PURGE_DELAY
          value: '10'
        ports:
        - name: http
          containerPort: 7023
        # The application starts once the sidecar has reached the cluster.
        startupProbe:
          httpGet:
            path: /startupz
            port: http
          periodSeconds: 1
          timeoutSeconds: 2
          failureThreshold: 300
        livenessProbe:
          httpGet:
            path: /livez
            port: http
          periodSeconds: 10
          timeoutSeconds: 5
          failureThreshold: 6
        # Services send the pod no requests while the cluster serves none. Leave this out for an
        # application that can do without the cluster for a while.
        readinessProbe:
          httpGet:
            path: /readyz
            port: http
          periodSeconds: 5
          timeoutSeconds: 2
          failureThreshold: 2
        resources:
          requests:
            cpu: 50m
            memory: 128Mi
          limits:
            memory: 128Mi
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
        volumeMounts:
        - name: key
          mountPath: /etc/paxos-client
          readOnly: true
        - name: sockets
          mountPath: /run/paxos
      containers:
      - name: application
        image: curlimages/curl:8.11.1
        command:
        - sh
        - -c
        - |
          api='curl --silent --show-error --fail --unix-socket /run/paxos/http.sock'
          trap exit TERM
          while :; do
              $api --request PUT --data "hello from $HOSTNAME" http://paxos/v1/kv/app/greeting
              $api --write-out '\n' http://paxos/v1/kv/app/greeting
              sleep 5
          done
        env:
        # For `paxos get app/greeting`, in an image that has the program: see docs/use/sidecar.md.
        - name: PAXOS_SOCKET
          value: /run/paxos/paxos.sock
        resources:
          requests:
            cpu: 10m
            memory: 32Mi
          limits:
            memory: 32Mi
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
        volumeMounts:
        - name: sockets
          mountPath: /run/paxos
      volumes:
      - name: key
        secret:
          secretName: paxos-client
          # 0440: for the group only.
          defaultMode: 288
      - name: sockets
        emptyDir:
          medium: Memory
          sizeLimit: 1Mi
