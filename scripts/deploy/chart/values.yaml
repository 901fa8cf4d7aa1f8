image:
  # Required: where you have pushed the image of scripts/package.
  repository: ""
  # Default: the chart's version.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# New pods join by themselves. Before you lower the number, remove the last pods' nodes with `roostctl member remove`.
# Delete their claims afterwards. A pod that was removed returns only by `roostctl member add`.
replicas: 3

# Roost's settings, as in docs/reference/settings.md. The chart adds names, addresses and the files of secrets.
config:
  cluster:
    # The network of the pods. Milvus cannot call its coordinators without it.
    trusted_networks: []
  etcd:
    enabled: true

# Backups go into the cluster's own bucket every 6 hours, unless config.backup has a url or is external.
defaultBackups: true

milvus:
  # The ConfigMap of Milvus' chart or operator, in this namespace. Roost takes its names, object store and limits from
  # there. Clients need a password whatever it says, unless config.security.authorization_enabled is false.
  configMap: ""

# A Secret with the keys secret, milvus-password and root-password. Without it the chart generates one, and keeps it.
# Tools that run `helm template`, such as Argo CD, need this: they would generate new values each time.
existingSecret: ""

objectStorage:
  # A Secret with the keys accesskey and secretkey.
  existingSecret: ""

tls:
  # A Secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. It turns TLS on for all connections.
  # Without it, only those between the nodes have TLS, with keys from their secret.
  existingSecret: ""
  # A running cluster goes through prefer and require, with one upgrade for each, and with config.tls.peer.from_secret.
  mode: require

# The pods keep their volumes and run no node, so that roostctl can restore them.
maintenance: false

# The Deployment NAME-rollout replaces outdated pods, and none while another is down. Its Role lets it evict these pods.
rollout:
  # If false, Kubernetes' own rolling update replaces the pods. It deletes a pod even while another is down.
  enabled: true
  resources:
    requests: { cpu: 10m, memory: 32Mi }
    limits: { cpu: 200m, memory: 128Mi }
  podAnnotations: {}

# A deleted pod keeps running while the quorum needs it, for at most this long.
terminationGracePeriodSeconds: 600

persistence:
  size: 20Gi
  storageClass: ""

resources:
  requests: { cpu: 500m, memory: 1Gi }

antiAffinity:
  # With false, pods share a machine if there are too few. Its loss may then stop the cluster.
  required: true
  topologyKey: kubernetes.io/hostname

# Each list holds the `from` of a NetworkPolicy.
networkPolicy:
  enabled: true
  # Port 19530. Empty: all.
  clients: []
  # Ports 19530 and 22125.
  milvus:
    - podSelector:
        matchLabels: { app.kubernetes.io/name: milvus }
  # Port 9091, with metrics and Milvus' management routes. Add milvus-backup here and to cluster.gc_pause_networks.
  monitoring:
    - namespaceSelector:
        matchLabels: { kubernetes.io/metadata.name: monitoring }
  # The name of Milvus' release or resource. Its pods then admit only each other, Roost, and `monitoring` at port 9091.
  # Set it as soon as the clients use Roost: a proxy lacks some of Roost's checks, and Milvus' other ports have none.
  milvusRelease: ""

# For the Prometheus operator and Grafana, as in kube-prometheus-stack. networkPolicy.monitoring must admit Prometheus.
monitoring:
  # The labels by which your Prometheus selects PodMonitors and rules, such as release: kube-prometheus-stack.
  labels: {}
  podMonitor:
    enabled: false
    # The name of Milvus' release. Milvus' own dashboard then shows these pods as its coordinators.
    milvusRelease: ""
    # Further keys of the endpoint, such as interval or tlsConfig.
    endpoint: {}
  rules:
    enabled: false
    # The `job` label of these pods, if you scrape them without the PodMonitor.
    job: ""
    # Names of alerts that you do not want.
    disabled: []
    # The URL at which your team can read docs/alerts.md.
    runbookUrl: ""
  dashboard:
    enabled: false
    # The labels by which Grafana's sidecar finds the ConfigMap.
    labels: { grafana_dashboard: "1" }

# The Service NAME-client.
service:
  type: ClusterIP
  annotations: {}

serviceAccount:
  # For an identity at the object store, such as eks.amazonaws.com/role-arn.
  annotations: {}

# OpenShift chooses the ids itself: there, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }

clusterDomain: cluster.local
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
