# One Service per pod. A Service keeps its address when the pod is recreated, whereas DNS caches
# return the pod's old address for up to 30 seconds. Nodes and sidecars try the Service first.
apiVersion: v1
kind: Service
metadata:
  name: paxos-0
  labels:
    app.kubernetes.io/name: paxos
    app.kubernetes.io/instance: paxos
spec:
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: paxos-0
  ports:
  - name: ssh
    port: 7022
    targetPort: ssh
---
apiVersion: v1
kind: Service
metadata:
  name: paxos-1
  labels:
    app.kubernetes.io/name: paxos
    app.kubernetes.io/instance: paxos
spec:
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: paxos-1
  ports:
  - name: ssh
    port: 7022
    targetPort: ssh
---
apiVersion: v1
kind: Service
metadata:
  name: paxos-2
  labels:
    app.kubernetes.io/name: paxos
    app.kubernetes.io/instance: paxos
spec:
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: paxos-2
  ports:
  - name: ssh
    port: 7022
    targetPort: ssh
