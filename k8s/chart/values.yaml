# With these defaults, the chart renders the same objects as k8s/base. Pods are named after the
# release: RELEASE-0, RELEASE-1, …

# The name of the Paxos cluster (paxos_cluster in the inventory).
cluster: kubernetes

# The number of nodes. All of them vote.
replicas: 3
# To scale down without the controller, first remove the members, then set this to the new value of
# `replicas`. Otherwise the chart refuses to scale down.
shrunkTo: 0
# Node ids by pod name. The default is the pod's ordinal plus one. Set an id here if the default
# belonged to a member that was removed.
ids: {}

# A Job forms the cluster and adds and removes members, and a CronJob renews certificates. The CAs
# are in the Secret RELEASE-keys: anyone who can read Secrets or start pods in the namespace can
# become an administrator. If this is off, run `paxos-ctl deploy` from your machine, where the CAs
# stay.
controller:
  enabled: false
  image:
    repository: paxos-ctl
    tag: ''
  renewalSchedule: 17 3 * * *
  # Each application gets a certificate for its sidecar, in a Secret (default: NAME-paxos):
  #   shop: {rights: 'write:/shop/', secret: paxos-client}
  # Removing an application or reducing its rights revokes its earlier certificates.
  applications: {}
  # SSH CAs whose users may log in; see paxos_user_cas in docs/run/keys.md:
  #   company: {key: ssh-ed25519 AAAA…, principals: {sre: admin, dev: read}}
  userCAs: {}

# A CronJob saves backups to a volume, which `helm uninstall` keeps. The CronJob logs in with the
# key in the Secret RELEASE-backup, which the controller creates.
backup:
  enabled: false
  schedule: 47 2 * * *
  keep: 7
  size: 10Gi
  className: ''
  # An existing PersistentVolumeClaim to use instead of RELEASE-backups.
  existingClaim: ''

# Sidecars that serve etcd's API over TLS, on port 2379 of a Service; see docs/start/kubernetes.md.
etcd:
  enabled: false
  replicas: 3
  # Your Secret with tls.crt and tls.key.
  tlsSecret: ''
  # If a Secret is set, every client needs a certificate signed by one of the CAs in that Secret.
  clientCA: {secret: '', key: ca.crt}
  clientCRL: {secret: '', key: ca.crl}
  # Users, by login name or by the common name of their certificate:
  #   shop: {rights: 'write:/shop/'}
  #   reports: {rights: read, password: {secret: etcd-reports, key: password}}
  # `NAME: false` removes a user, even with --reuse-values.
  users: {}
  # An alternative to `users`: every certificate signed by clientCA gets all of the sidecars'
  # permissions.
  anyCertificate: false
  # The permissions that the controller grants the sidecars. No user can exceed them.
  rights: write,compact
  # To issue the sidecars' credentials yourself, set this to a Secret created by `paxos-ctl k8s
  # secret`. The sidecars then have the permissions that you issued.
  credentialsSecret: ''
  # If true or a key prefix, the sidecars respond with "no leader" until an import is complete.
  awaitImport: false
  # The name of the sidecars' StatefulSet (NAME below). Defaults to RELEASE-etcd.
  name: ''
  # The name of the Service for clients. Defaults to NAME.
  service: ''
  serviceType: ClusterIP
  serviceAnnotations: {}
  # The name of the headless Service. Defaults to NAME-headless, and may be the same as `service`.
  # Members are advertised as NAME-0.HEADLESS_SERVICE.NAMESPACE.MEMBER_DOMAIN and so on. To change
  # this value, delete the sidecars' StatefulSet first.
  headlessService: ''
  memberDomain: svc.cluster.local
  # The `from` list of the NetworkPolicy for port 2379. If empty, all sources are allowed.
  allowFrom: []
  # Sidecar settings, such as connections_max and requests_max. For IPv6, also set {etcd_listen:
  # '[::]:2379', http: '[::]:7023'}.
  settings: {}
  resources:
    requests:
      cpu: 100m
      memory: 256Mi
    limits:
      memory: 1Gi
  # The sidecars use the same image, security contexts and other scheduling values as the nodes.
  affinity: {}

image:
  repository: paxos
  # Defaults to the chart's appVersion.
  tag: ''
imagePullSecrets: []

# Settings for all nodes, which add to or override the chart's; see docs/reference/settings.md. The
# ports are always 7022 and 7023. Quotas and rate limits go here too:
# {quotas: {jobs/: 200MiB}, limits: {ci: {writes_per_second: 200}}}
settings: {}

# All data is held in memory, so set the memory to several times the size of your data.
resources:
  requests:
    cpu: 250m
    memory: 512Mi
  limits:
    memory: 512Mi

storage:
  size: 10Gi
  # If empty, the default StorageClass is used.
  className: ''

# Pods prefer separate Kubernetes nodes. Set to DoNotSchedule to require one for each pod.
spread: ScheduleAnyway
nodeSelector: {}
tolerations: []
# Added to the preference for separate Kubernetes nodes.
affinity: {}
priorityClassName: ''
podLabels: {}
podAnnotations: {}

# If true, the chart sets no user or group, so that OpenShift can assign them.
anyUid: false
# Merged into the chart's security contexts, which meet the Pod Security Standard "restricted".
podSecurityContext: {}
securityContext: {}

networkPolicy:
  enabled: true
  # The namespace in which Prometheus runs.
  monitoringNamespace: monitoring

# Needs the Prometheus Operator.
podMonitor:
  enabled: false
  interval: 15s
  # Labels by which Prometheus selects the PodMonitor. kube-prometheus-stack ignores it without
  # {release: NAME}, where NAME is that of the stack's own Helm release.
  labels: {}
