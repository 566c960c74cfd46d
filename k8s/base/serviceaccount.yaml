# This account has no permissions, because nodes never call the Kubernetes API.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: paxos
  labels:
    app.kubernetes.io/name: paxos
    app.kubernetes.io/instance: paxos
automountServiceAccountToken: false
