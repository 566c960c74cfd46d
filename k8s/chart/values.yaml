# With these values the chart gives the same objects as k8s/base. Pods are named after the release:
# RELEASE-0, RELEASE-1, …

# The name of the Paxos cluster, as paxos_cluster in the inventory.
cluster: kubernetes

# Nodes, which all vote.
replicas: 3
# Without the controller, a smaller number of replicas is refused unless this repeats it. Remove the
# members first.
shrunkTo: 0
# Ids by the names of pods. Each has its number plus one, unless a removed member had that id.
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
  # Each gets a certificate in a Secret for its sidecar, NAME-paxos by default:
  #   shop: {rights: 'write:/shop/', secret: paxos-client}
  applications: {}
  # SSH CAs whose people may log in, as paxos_user_cas in docs/run/keys.md:
  #   company: {key: ssh-ed25519 AAAA…, principals: {sre: admin, dev: read}}
  userCAs: {}

# A CronJob saves backups to a volume, which `helm uninstall` keeps. Its key is in the Secret
# RELEASE-backup, which the controller makes.
backup:
  enabled: false
  schedule: 47 2 * * *
  keep: 7
  size: 10Gi
  className: ''
  # A claim of your own, instead of RELEASE-backups.
  existingClaim: ''

# Sidecars that serve etcd's API over TLS, on port 2379 of a Service; see docs/start/kubernetes.md.
etcd:
  enabled: false
  replicas: 3
  # Your Secret with tls.crt and tls.key.
  tlsSecret: ''
  # With a Secret here, each client needs a certificate of one of its CAs.
  clientCA: {secret: '', key: ca.crt}
  clientCRL: {secret: '', key: ca.crl}
  # By the name of a login, or the common name of a certificate:
  #   shop: {rights: 'write:/shop/'}
  #   reports: {rights: read, password: {secret: etcd-reports, key: password}}
  # NAME: false removes a user, also with --reuse-values.
  users: {}
  # Instead of users: each certificate of clientCA has all rights of the sidecars.
  anyCertificate: false
  # The rights that the controller gives the sidecars. No user has more.
  rights: write,compact
  # A Secret of `paxos-ctl k8s secret` instead, with the rights that you issued.
  credentialsSecret: ''
  # true, or a prefix: answer "no leader" until an import is complete.
  awaitImport: false
  # Of the StatefulSet; RELEASE-etcd if empty.
  name: ''
  # The Service for clients; NAME if empty.
  service: ''
  serviceType: ClusterIP
  serviceAnnotations: {}
  # Members are NAME-0.HEADLESS_SERVICE.NAMESPACE.MEMBER_DOMAIN and so on. NAME-headless if empty;
  # it may be the same as `service`. To change it, delete the sidecars' StatefulSet first.
  headlessService: ''
  memberDomain: svc.cluster.local
  # The `from` of the NetworkPolicy for port 2379. Every source if empty.
  allowFrom: []
  # connections_max and requests_max; for IPv6 also {etcd_listen: '[::]:2379', http: '[::]:7023'}.
  settings: {}
  resources:
    requests:
      cpu: 100m
      memory: 256Mi
    limits:
      memory: 1Gi
  # The image, the security contexts and the other values for placement are those of the nodes.
  affinity: {}

image:
  repository: paxos
  # The version of the chart's program if empty.
  tag: ''
imagePullSecrets: []

# More settings for all nodes, or others than the chart's; see docs/reference/settings.md. The ports
# stay 7022 and 7023. Quotas and rates go here too:
# {quotas: {jobs/: 200MiB}, limits: {ci: {writes_per_second: 200}}}
settings: {}

# All data is held in memory, so give it several times the size of your data.
resources:
  requests:
    cpu: 250m
    memory: 512Mi
  limits:
    memory: 512Mi

storage:
  size: 10Gi
  # The default class of the Kubernetes cluster if empty.
  className: ''

# DoNotSchedule: each pod needs a Kubernetes node of its own.
spread: ScheduleAnyway
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ''
podLabels: {}
podAnnotations: {}

# Sets no user and no group, so that OpenShift can choose them.
anyUid: false
# Merged into the chart's own, which meet the Pod Security Standard "restricted".
podSecurityContext: {}
securityContext: {}

networkPolicy:
  enabled: true
  # Where Prometheus runs.
  monitoringNamespace: monitoring

# Needs the Prometheus Operator.
podMonitor:
  enabled: false
  interval: 15s
  # Labels by which Prometheus selects the PodMonitor. kube-prometheus-stack ignores it without
  # {release: NAME}, where NAME is that of the stack's own Helm release.
  labels: {}
