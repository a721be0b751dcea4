# Values of kube-image-keeper. The chart accepts every key of kube-image-keeper v1, and lists the ones that have no effect in
# the notes after an install. `# --` starts a description; the table in README.md is generated from them.

global:
  # -- Registry for all images of this chart; overrides `image.registry`
  imageRegistry: ""
  # -- Pull secrets for all pods, in addition to their own
  imagePullSecrets: []
  # -- Labels for all objects
  commonLabels: {}
  # -- Node selector for all pods except the proxies
  nodeSelector: {}
  # -- Tolerations for all pods, in addition to their own
  tolerations: []
  # -- Number of old ReplicaSets and revisions to keep for a rollback
  revisionHistoryLimit: 10

# -- Overrides the chart's name in labels and object names
nameOverride: ""
# -- Prefix of all object names; overrides `<release>-kube-image-keeper`
fullnameOverride: ""
# -- DNS domain of the cluster
clusterDomain: cluster.local
# -- Kubernetes version to render for; overrides the server's version
kubeVersion: ""
# -- Lets OpenShift choose the pods' user and group ids, and requests host network access from it: `auto` (if the cluster has OpenShift's API), `true`, `false`. With `helm template`, pass `--api-versions security.openshift.io/v1` or set `true`
openshift: auto
# -- Address that all pods listen on: `[::]` means all IPv6 and IPv4 addresses, `0.0.0.0` all IPv4 addresses
listenAddress: "[::]"

image:
  # -- Registry of the image; one image contains all components. `kuik.invalid` cannot exist: `make install` and published charts replace it. With another repository, it stands for `ghcr.io`
  registry: kuik.invalid
  # -- Repository of the image
  repository: kube-image-keeper/kube-image-keeper-ha
  # -- Tag of the image; the chart's appVersion if empty
  tag: ""
  # -- Digest of the image, with or without a tag
  digest: ""
  # -- Pull policy of the image
  pullPolicy: IfNotPresent

# -- Days after which an unused image's CachedImage is deleted if its registry still has the image, or earlier while the cache nodes' disks are full; its blobs leave the disks an hour later (`registry.unusedGrace`)
cachedImagesExpiryDelay: 30
# -- Architectures to cache ahead of time: `[auto]` (those of the cluster's Linux nodes) or a list. Other architectures are fetched on demand
architectures: [auto]
# -- Source registries whose certificate is not verified, as `host` or `host:port`, or as `http://host:port` for plain HTTP
insecureRegistries: []
# -- Secret with CA certificates to trust in addition to the system's, and its keys: `{secretName: ..., keys: [...]}`. The proxies need the same Secret in their own namespace. Pods start even if the Secret is missing. Changes take effect within minutes
rootCertificateAuthorities: {}

upstream:
  # -- Settings of source registries, by host: `url`, `mirrors`, `insecure`, `realms`, `connections_max`, `background_bytes_per_second` (docs/guides/source-registries.md)
  hosts: {}
  # -- Source registries that kuik never contacts, such as `[builds.internal]`, or `["*"]` in an air gap. Their images come from `kubectl kuik load` (docs/guides/air-gap.md)
  offline: []
  # -- Another kuik that the cache nodes ask before these source registries: `{url: "https://kuik.corp:5003", registries: [docker.io]}`. Its login goes into `credentialsSecret` (docs/guides/share.md)
  parent: {}
  # -- Secret with the cache nodes' own credentials for source registries, such as a paid Docker Hub account or a company registry. Type `kubernetes.io/dockerconfigjson` (or the older `kubernetes.io/dockercfg`), in the release's namespace. Every namespace can use the images that these credentials give access to. Changes take effect within minutes
  credentialsSecret: ""

access:
  # -- Makes repositories private to namespaces, which need no pull secret; the first match applies. With `credentials` (`aws`, `gcp` or `azure`), the cache nodes log in with their pod's identity: `[{repositories: "corp.azurecr.io/*", namespaces: ["shop-*"], credentials: azure}]` (docs/guides/cloud-registries.md). `accounts` may pull them from the shared port. Changes take effect within minutes
  rules: []
  # -- Lets `aws` and `azure` use the identity of the machine if the cache nodes have none
  instanceCredentials: false

share:
  # -- Opens a read-only port for CI runners, laptops and other clusters, for exactly these registries, such as `[docker.io]` (docs/guides/share.md)
  registries: []
  # -- Secret with a key for each account, whose value is a token of at least 32 characters. Changes take effect within minutes
  accountsSecret: ""
  # -- Serves public images without a login, as Docker's `registry-mirrors` need
  anonymous: false
  # -- Secret of type `kubernetes.io/tls` with the certificate of the port
  tlsSecret: ""
  # -- Serves without TLS, for an Ingress that adds it
  plainHttp: false
  # -- Connections to each cache node
  connectionsMax: 512
  # -- Limit of the rate at which each cache node sends on this port, at least 1000000; 0 for none
  bytesPerSecond: 0
  service:
    # -- Type of the Service `<fullname>-share`
    type: ClusterIP
    # -- Its port
    port: 5003
    # -- Its port on the nodes; 0 lets Kubernetes choose
    nodePort: 0
    # -- Its annotations, as for an internal load balancer
    annotations: {}
    # -- The networks that may reach its load balancer
    loadBalancerSourceRanges: []

freshness:
  # -- When to check a cached tag at its source registry: `always` (one HEAD request per pull), `after: 10m`, `never`
  default: always
  # -- Exceptions; the first match applies: `[{pattern: "docker.io/library/*:1.*", policy: "after: 1h"}]`
  rules: []
  # -- How often to ask the source registries whether they still have the images in use, and to renew their dates of the last pull. Empty: only pulls and `kubectl kuik check` ask
  checkInterval: 24h

# -- Log format: `json` or `text`
logFormat: json

crds:
  # -- Installs and upgrades the CRDs of CachedImage and Repository
  install: true
  # -- Keeps the CRDs, and all CachedImages and Repositories, when the release is uninstalled
  keep: true

rbac:
  # -- Creates the roles and role bindings. If false, create and bind them to the service accounts yourself
  create: true
  # -- Allows the controllers to read individual pull secrets (`get`, not `list`). If false, private images are not cached with pull secrets
  pullSecrets: true
  # -- Allows the webhook to create and update pods as a dry run, to find out whether other admission rules reject or change rewritten images. It then leaves the pod unchanged. If false, the webhook rewrites without that check, and such rules keep pods from starting
  imagePolicies: true

serviceAccount:
  # -- Creates the controllers' service account
  create: true
  # -- Name of the service account; if empty, `<fullname>-controllers`, or `default` if `create` is false
  name: ""
  # -- Annotations of the service account
  annotations: {}
  # -- Labels of the service account
  extraLabels: {}

certificates:
  # -- Source of the internal TLS certificates: `self` (the controllers issue and renew them), `certManager`, `existing`
  mode: self
  # -- With `certManager`: issuer to use instead of the chart's own. Must be a ClusterIssuer, unless the proxies are in the release's namespace
  issuerRef: {}
  # -- With `existing`: PEM of the CA that signed the webhook's certificate, in base64
  caBundle: ""
  existingSecrets:
    # -- With `existing`: Secret of the cache nodes, with the keys ca.crt, tls.crt and tls.key
    registry: ""
    # -- With `existing`: Secret of the proxies, in the proxies' namespace
    proxy: ""
    # -- With `existing`: Secret of the webhook
    webhook: ""
    # -- With `existing`: Secret of the controllers
    controllers: ""

networkPolicy:
  # -- Creates NetworkPolicies that open the control port to kuik's own pods only. They do not apply to the proxies, which use the host network
  enabled: true
  # -- NetworkPolicy peers that may read health and metrics; everyone if empty
  metricsFrom: []

priorityClassQuota:
  # -- Creates a ResourceQuota that allows the critical priority classes; some clusters (GKE) require it
  create: true

cleanup:
  # -- Runs a job before an uninstall, to remove the webhook and restore the original images of waiting pods: `auto` (if the chart was rendered against a live cluster), `true`, `false`
  enabled: auto
  # -- Stops the first uninstall if running pods have `imagePullPolicy: Always`, because they could not restart without kuik. The job names the pods, and a second uninstall continues
  warnFirst: true
  # -- Timeout of the job, in seconds
  activeDeadlineSeconds: 120
  resources:
    requests:
      # -- CPU request
      cpu: 10m
      # -- Memory request
      memory: 32Mi
    limits:
      # -- Memory limit; a pod that exceeds it is killed
      memory: 128Mi

ownImage:
  # -- NodePort, from 30000 to 32767, on which the cache serves kuik's own image and nothing else. New nodes can then pull it even if its registry is down. 0 disables it
  nodePort: 0

# -- How pulls reach the cache: `rewrite` (a webhook changes the images of pods), `mirror` (container runtimes use the proxies as mirrors, and no pod is changed), or `both`, to switch between them (docs/guides/mirror.md)
mode: rewrite

mirror:
  # -- Keeps kuik's entries in the runtimes' files, from a container that runs as root. Set it to false if the platform configures the mirror
  write: true
  # -- Registries whose existing directories of containerd get kuik as their first mirror. Other registries with a directory bypass the cache
  prepend: []
  # -- Registries that are always pulled directly
  skip: []
  containerd:
    # -- containerd's `config_path` for registries, exactly as in its configuration; empty if no node has containerd
    configPath: /etc/containerd/certs.d:/etc/docker/certs.d
  crio:
    # -- Registries that CRI-O pulls through the cache; public images only
    registries: []

peers:
  # -- Lets proxies get large layers from one another, and read containerd's content store for that (docs/guides/peer-exchange.md)
  enabled: false
  # -- Proxies to which a proxy or a cache node sends the same layer, from 1 to 16. Use 1 if the network is no faster than one node's pull
  fanOut: 3
  # -- Port on every node for other proxies
  port: 7442
  # -- containerd's content store on the nodes; if empty, proxies only receive
  contentStore: /var/lib/containerd/io.containerd.content.v1.content

zones:
  # -- Lets proxies read layers from the cache nodes of their own zone (docs/guides/zones.md)
  localReads: true

prefetch:
  # -- Executes Prefetch objects, which pull images onto nodes before pods need them (docs/guides/prefetch.md). Allows the controllers to create and delete pods in the release's namespace
  enabled: false
  # -- Nodes that pull at the same time, over all Prefetches; if null, 20, or 300 with peer exchange
  nodesAtOnce: null
  # -- Tolerations of prefetch pods; the default tolerates all taints, as a Prefetch selects its nodes
  tolerations: [{operator: Exists}]
  # -- Priority class of prefetch pods; if empty, the chart creates one below the default priority
  priorityClassName: ""
  # -- Annotations of prefetch pods
  podAnnotations: {}
  # -- Labels of prefetch pods
  podLabels: {}
  resources:
    requests:
      # -- CPU request of each container; with 0, a prefetch pod also fits on a full node
      cpu: "0"
      # -- Memory request of each container
      memory: "0"
    limits:
      # -- Memory limit of each container; starting one takes more than its program does
      memory: 64Mi

tests:
  # -- Adds the pod that `helm test` runs: `auto`, `true`, `false`, as for `cleanup.enabled`
  enabled: auto
  # -- Namespace in which the test creates a pod as a dry run; must be one whose pods are rewritten
  namespace: default

prometheusRule:
  # -- Creates a PrometheusRule with alerts, for the Prometheus operator
  create: false
  # -- Labels of the PrometheusRule
  extraLabels: {}
  # -- URL of docs/runbooks/alerts.md; each alert then links to its section
  runbookUrl: ""

grafanaDashboard:
  # -- Creates a ConfigMap with a Grafana dashboard, for Grafana's sidecar
  create: false
  # -- Labels of the ConfigMap
  labels: {grafana_dashboard: "1"}
  # -- Annotations of the ConfigMap
  annotations: {}

# -- Additional objects to create; templates are evaluated
extraObjects: []

registry:
  # -- Number of cache nodes. A fourth or sixth adds bandwidth and space, but tolerates no more failures. The number can be changed at any time, except during an upgrade from 0.1.0: no other pod restarts, and removed cache nodes hand over their replicas first. `null` leaves it to an autoscaler, but only with Helm
  replicas: 3
  # -- Number of replicas of each blob, at most one per cache node
  copies: 3
  # -- Maximum rate at which each cache node makes missing replicas, in bytes per second, such as `50M` or `50Mi`; at least `1M`. Lower it if copying after a change of the cache nodes takes bandwidth from other traffic. A change of this value restarts them one after the other, and without volumes each one copies all its blobs again. Empty: 50 MB/s
  copyBytesPerSecond: ""
  # -- How long an image stays in the cache after its CachedImage was deleted or has expired, such as `30m`, `1h` or `7d`. If it is used until then, it stays for longer. If more than half of all images (and more than ten) are deleted together, they stay for a day while there is free space. A change of this value restarts the cache nodes, like that of `copyBytesPerSecond`
  unusedGrace: 1h
  # -- Whether an unused image expires or is evicted only if its registry still has it. Set it to `false` if you must not keep images that their registries have deleted. A change of this value restarts the cache nodes, too
  keepOnlyCopies: true
  # -- Number of earlier versions of a tag that stay in the cache when the tag moves. A change of this value restarts the cache nodes, too
  versionsKept: 2
  # -- Number of days, at most 365, in which each cache node reads all blobs on its disk once, to find and replace corrupt or missing ones. 0 disables it; corrupt blobs that a pull finds are replaced then, too, but not reported. A change of this value restarts the cache nodes, too. `null`: 20 days
  scrubDays: null
  image: &image
    # -- Overrides `image.registry`
    registry: ""
    # -- Overrides `image.repository`
    repository: ""
    # -- Overrides `image.tag`
    tag: ""
    # -- Overrides `image.digest`
    digest: ""
    # -- Overrides `image.pullPolicy`
    pullPolicy: ""
  persistence:
    # -- `true`: a PersistentVolumeClaim for each cache node. `false`: an emptyDir, which is lost with its pod. `auto`: a claim if the cluster has a default StorageClass that provisions volumes; an upgrade keeps what is installed. Argo CD and `helm template` cannot query the cluster: set `true` or `false` there
    enabled: auto
    # -- StorageClass of the volumes; null for the cluster's default, `-` for none
    storageClass: null
    # -- Access modes of the volumes
    accessModes: ReadWriteOnce
    # -- Size of each volume, or size limit of each emptyDir
    size: 20Gi
    # -- Maximum disk usage of a cache node: a size, `none` (limited only by the volume), or `auto`. `auto` means the size of the volume claim, or 90 % of an emptyDir's limit, because the kubelet evicts a pod that exceeds that limit. After enlarging a volume, raise `size` too; with Argo CD or `helm template`, raise `quota` instead
    quota: auto
    # -- Annotations of the volume claims
    annotations: {}
    retention:
      # -- Whether to `Retain` or `Delete` the volumes when the StatefulSet is deleted
      whenDeleted: Retain
      # -- Whether to `Retain` or `Delete` volumes when the StatefulSet is scaled down
      whenScaled: Retain
    # -- Replaces the volume of a cache node if it is on a machine that left the cluster ten minutes ago. The controllers then delete its claim and its pod, one at a time, while the cache has a quorum and all other cache nodes are ready
    replaceLost: false
    # -- Keeps blobs in S3 or a compatible store: `bucket`, `region`, `regionendpoint`, `secure`, `rootdirectory`, `forcepathstyle`, `encrypt`, `keyid`, `accesskey`, `secretkey`. See docs/guides/object-store/index.md
    s3: {}
    # -- Secret with the keys `accessKey` and `secretKey`
    s3ExistingSecret: ""
    # -- Keeps blobs in Google Cloud Storage: `bucket`, `rootdirectory`, `credentials`, `keyfile`
    gcs: {}
    # -- Secret with the key `credentials.json`
    gcsExistingSecret: ""
    # -- Keeps blobs in Azure Blob Storage: `container`, `rootdirectory`, `accountname`, `accountkey`, `realm`, `serviceurl`
    azure: {}
    # -- Secret with the keys `accountname` and `accountkey`
    azureExistingSecret: ""
    # -- Lets cache nodes without other credentials for the store ask the metadata service of their machine, as GKE's Workload Identity requires
    instanceCredentials: false
    # -- Where a new cache with a store keeps its blobs: `store` (the volumes are a cache in front), `both` or `nodes`. An existing cache changes it with `kubectl kuik blobs move`
    blobHome: store
    # -- Namespaces whose images stay on the volumes, because the store cannot start or be reached without them. So do the cached ones of all DaemonSets, of `controllers.webhook.fallbackNamespaces`, and of the store's namespace if its endpoint is a Service
    bootstrapNamespaces: []
  backup:
    # -- Schedule in cron's format, such as `0 3 * * *`, on which a job saves what the cache nodes have recorded (not the layers) to a volume. Empty: no backups
    schedule: ""
    # -- Number of backups to keep
    keep: 7
    # -- Existing volume claim for the backups; if empty, the chart creates one, which an uninstall keeps
    existingClaim: ""
    # -- StorageClass of the chart's claim; null for the cluster's default, `-` for none
    storageClass: null
    # -- Size of the chart's claim
    size: 1Gi
    resources:
      requests:
        # -- CPU request
        cpu: 10m
        # -- Memory request
        memory: 32Mi
      limits:
        # -- Memory limit; a pod that exceeds it is killed
        memory: 128Mi
  service:
    # -- Type of the registry's Service
    type: ClusterIP
    # -- Annotations of the registry's Service
    annotations: {}
  serviceAccount:
    # -- Creates the cache nodes' service account; it has no permissions
    create: true
    # -- Name of the service account
    name: ""
    # -- Annotations of the service account
    annotations: {}
    # -- Labels of the service account
    extraLabels: {}
  # -- Log level: `ERROR`, `WARN`, `INFO`, `DEBUG`, `TRACE`, or a filter such as `info,cache_node=debug`
  verbosity: INFO
  # -- Pull secrets
  imagePullSecrets: []
  # -- Annotations of the StatefulSet
  annotations: {}
  # -- Annotations of the pods
  podAnnotations: {}
  # -- Labels of the pods
  podLabels: {}
  # -- Security context of the pods, merged with the restricted default
  podSecurityContext: {}
  # -- Security context of the containers, merged with the restricted default
  securityContext: {}
  # -- Node selector, in addition to `kubernetes.io/os: linux`
  nodeSelector: {}
  # -- Tolerations
  tolerations: []
  # -- Affinity; if empty, pods prefer separate nodes
  affinity: {}
  # -- Topology spread constraints; if empty, pods spread over zones and nodes where possible
  topologySpreadConstraints: []
  # -- Priority class
  priorityClassName: system-cluster-critical
  # -- Seconds that a removed cache node has for handing over its replicas, and that a cache node without a volume may wait for other nodes that are restarting. A single restart takes a few seconds, whatever the value
  terminationGracePeriodSeconds: 600
  # -- Update strategy
  updateStrategy: {type: RollingUpdate}
  # -- Extra environment variables
  env: []
  # -- Extra environment variables from ConfigMaps and Secrets
  envFrom: []
  # -- Extra command-line arguments
  extraArgs: []
  # -- Extra volumes
  extraVolumes: []
  # -- Extra volume mounts
  extraVolumeMounts: []
  # -- Extra containers
  extraContainers: []
  # -- Init containers
  initContainers: []
  # -- Timing of the readiness probe; the chart sets its handler
  readinessProbe: {}
  # -- Timing of the liveness probe; the chart sets its handler
  livenessProbe: {}
  resources:
    requests:
      # -- CPU request
      cpu: 200m
      # -- Memory request
      memory: 256Mi
    limits:
      # -- Memory limit; a pod that exceeds it is killed
      memory: 1Gi
  pdb: &pdb
    # -- Creates a PodDisruptionBudget
    create: true
    # -- Number of pods that must stay available; overrides `maxUnavailable`
    minAvailable: ""
    # -- Number of pods that may be unavailable
    maxUnavailable: 1
  serviceMonitor: &monitor
    # -- Creates a ServiceMonitor for the Prometheus operator
    create: false
    # -- Scrape interval
    scrapeInterval: 60s
    # -- Scrape timeout
    scrapeTimeout: 30s
    # -- Labels of the monitor
    extraLabels: {}
    # -- Relabelings of the monitor
    relabelings: []

proxy:
  # -- Namespace of the proxies; `<release namespace>-proxy` if empty. The proxies use the host network, so Pod Security must allow `privileged` there
  namespaceOverride: ""
  # -- Creates the proxies' namespace with the label `privileged`; has no effect if it is the release's namespace
  createNamespace: true
  # -- Port of the proxy on every node, on loopback only
  hostPort: 7439
  # -- Port for health and metrics on every node
  metricsPort: 7440
  # -- Same keys as `registry.image`
  image: *image
  serviceAccount:
    # -- Creates the proxies' service account; it has no permissions
    create: true
    # -- Name of the service account
    name: ""
    # -- Annotations of the service account
    annotations: {}
    # -- Labels of the service account
    extraLabels: {}
  # -- Log level, as for `registry.verbosity`; also accepts v1's numbers
  verbosity: INFO
  # -- Pull secrets, in the proxies' namespace
  imagePullSecrets: []
  # -- Annotations of the DaemonSet
  annotations: {}
  # -- Annotations of the pods
  podAnnotations: {}
  # -- Labels of the pods
  podLabels: {}
  # -- Security context of the pods, merged with the chart's default
  podSecurityContext: {}
  # -- Security context of the containers, merged with the chart's default
  securityContext: {}
  # -- Node selector, in addition to `kubernetes.io/os: linux`
  nodeSelector: {}
  # -- Tolerations; the default tolerates all taints, as pods on every node pull images
  tolerations: [{operator: Exists}]
  # -- Affinity; Fargate and virtual-kubelet nodes are always excluded
  affinity: {}
  # -- Priority class
  priorityClassName: system-node-critical
  # -- Seconds a terminating pod has to finish sending layers; its replacement already accepts new pulls
  terminationGracePeriodSeconds: 320
  # -- Update strategy: the new pod starts before the old one stops, on 10 % of the nodes at a time
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 10%, maxUnavailable: 0}}
  # -- Extra environment variables
  env: []
  # -- Extra environment variables from ConfigMaps and Secrets
  envFrom: []
  # -- Extra command-line arguments
  extraArgs: []
  # -- Extra volumes
  extraVolumes: []
  # -- Extra volume mounts
  extraVolumeMounts: []
  # -- Extra containers
  extraContainers: []
  # -- Init containers
  initContainers: []
  # -- Timing of the readiness probe; the chart sets its handler
  readinessProbe: {}
  # -- Timing of the liveness probe; the chart sets its handler
  livenessProbe: {}
  resources:
    requests:
      # -- CPU request
      cpu: 10m
      # -- Memory request
      memory: 32Mi
    limits:
      # -- Memory limit; a pod that exceeds it is killed
      memory: 256Mi
  # -- PodMonitor; same keys as `registry.serviceMonitor`
  podMonitor: *monitor

webhook:
  # -- Number of pods
  replicas: 2
  # -- Seconds the API server waits for the webhook. After this timeout it creates the pod unchanged. The webhook answers within 1.7 s
  timeoutSeconds: 3
  # -- Uses the host network; needed if the API server cannot reach pods (EKS with a CNI other than its own)
  hostNetwork: false
  # -- Port of the pods that the API server connects to
  port: 9443
  # -- Port for health and metrics. If null, 8080, or 7441 with `hostNetwork`, because NodeLocal DNSCache uses 8080 there
  metricsPort: null
  # -- Same keys as `registry.image`
  image: *image
  service:
    # -- Annotations of the webhook's Service
    annotations: {}
  serviceAccount:
    # -- Creates the webhook's service account; it may watch the proxies' DaemonSet, and create pods as a dry run (`rbac.imagePolicies`)
    create: true
    # -- Name of the service account
    name: ""
    # -- Annotations of the service account
    annotations: {}
    # -- Labels of the service account
    extraLabels: {}
  # -- Log level, as for `registry.verbosity`
  verbosity: INFO
  # -- Pull secrets
  imagePullSecrets: []
  # -- Annotations of the Deployment
  annotations: {}
  # -- Annotations of the pods
  podAnnotations: {}
  # -- Labels of the pods
  podLabels: {}
  # -- Security context of the pods, merged with the restricted default
  podSecurityContext: {}
  # -- Security context of the containers, merged with the restricted default
  securityContext: {}
  # -- Node selector, in addition to `kubernetes.io/os: linux`
  nodeSelector: {}
  # -- Tolerations
  tolerations: []
  # -- Affinity; if empty, pods prefer separate nodes
  affinity: {}
  # -- Topology spread constraints
  topologySpreadConstraints: []
  # -- Priority class
  priorityClassName: system-cluster-critical
  # -- Seconds a pod has to shut down
  terminationGracePeriodSeconds: 30
  # -- Update strategy
  strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  # -- Extra environment variables
  env: []
  # -- Extra environment variables from ConfigMaps and Secrets
  envFrom: []
  # -- Extra command-line arguments
  extraArgs: []
  # -- Extra volumes
  extraVolumes: []
  # -- Extra volume mounts
  extraVolumeMounts: []
  # -- Extra containers
  extraContainers: []
  # -- Init containers
  initContainers: []
  # -- Timing of the readiness probe; the chart sets its handler
  readinessProbe: {}
  # -- Timing of the liveness probe; the chart sets its handler
  livenessProbe: {}
  resources:
    requests:
      # -- CPU request
      cpu: 10m
      # -- Memory request
      memory: 32Mi
    limits:
      # -- Memory limit; a pod that exceeds it is killed
      memory: 128Mi
  # -- Same keys as `registry.pdb`
  pdb: *pdb
  # -- PodMonitor; same keys as `registry.serviceMonitor`
  podMonitor: *monitor

controllers:
  # -- Number of pods; one is active, the others are on standby
  replicas: 2
  # -- Number of CachedImage changes handled concurrently
  maxConcurrentCachedImageReconciles: 3
  # -- Changes the images of pods that cannot pull: back to the original if the proxy fails, and to the cache if the registry does
  restoreImages: true
  # -- Same keys as `registry.image`
  image: *image
  # -- Log level, as for `registry.verbosity`
  verbosity: INFO
  # -- Pull secrets
  imagePullSecrets: []
  # -- Annotations of the Deployment
  annotations: {}
  # -- Annotations of the pods
  podAnnotations: {}
  # -- Labels of the pods
  podLabels: {}
  # -- Security context of the pods, merged with the restricted default
  podSecurityContext: {}
  # -- Security context of the containers, merged with the restricted default
  securityContext: {}
  # -- Node selector, in addition to `kubernetes.io/os: linux`
  nodeSelector: {}
  # -- Tolerations
  tolerations: []
  # -- Affinity; if empty, pods prefer separate nodes
  affinity: {}
  # -- Topology spread constraints
  topologySpreadConstraints: []
  # -- Priority class
  priorityClassName: system-cluster-critical
  # -- Seconds a pod has to shut down
  terminationGracePeriodSeconds: 30
  # -- Update strategy
  strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  # -- Extra environment variables. `http_proxy`, `https_proxy` and `no_proxy` also apply to the cache nodes, unless `registry.env` sets them
  env: []
  # -- Extra environment variables from ConfigMaps and Secrets
  envFrom: []
  # -- Extra command-line arguments
  extraArgs: []
  # -- Extra volumes
  extraVolumes: []
  # -- Extra volume mounts
  extraVolumeMounts: []
  # -- Extra containers
  extraContainers: []
  # -- Init containers
  initContainers: []
  # -- Timing of the readiness probe; the chart sets its handler
  readinessProbe: {}
  # -- Timing of the liveness probe; the chart sets its handler
  livenessProbe: {}
  resources:
    requests:
      # -- CPU request
      cpu: 10m
      # -- Memory request
      memory: 64Mi
    limits:
      # -- Memory limit; a pod that exceeds it is killed
      memory: 512Mi
  # -- Same keys as `registry.pdb`
  pdb: *pdb
  # -- PodMonitor; same keys as `registry.serviceMonitor`
  podMonitor: *monitor
  webhook:
    # -- Namespaces whose pods are not rewritten, in addition to kube-system and kuik's own
    ignoredNamespaces: []
    # -- Namespaces whose pods use the cache only after a direct pull has failed, such as `[kube-system]` to protect CoreDNS and the CNI. Their images are cached, even if `ignoredNamespaces` names them too. Needs `controllers.restoreImages`
    fallbackNamespaces: []
    # -- Regular expressions of images that are not rewritten
    ignoredImages: []
    # -- Regular expressions of images to rewrite; no others are rewritten. All images if empty
    acceptedImages: []
    # -- Does not rewrite images with pull policy `Always`. Not needed: tags are as fresh as in a direct pull
    ignorePullPolicyAlways: false
    # -- Owners whose pods are not rewritten because the owner compares images, as `group/Kind`. Any list, even an empty one, replaces the built-in list
    skipOwners: null
    # -- Labels whose pods are not rewritten, as `key` or `key=value`. Any list, even an empty one, replaces the built-in list
    skipLabels: null
    objectSelector:
      # -- Label expressions of the pods whose images are rewritten; all pods if empty
      matchExpressions: []

registryUI:
  # -- Runs the web page, behind a login. Whoever has the login sees the images and pod names of all namespaces, and can warm, pin and remove images
  enabled: false
  auth:
    # -- User name of the login
    username: admin
    # -- Password of the login; if empty, the controllers generate 32 random characters. Both are in the Secret `<fullname>-registry-ui-basic-auth`. Changes take effect within minutes
    password: ""
    # -- Secret with the keys `username` and `password`, to use instead
    existingSecret: ""
  # -- Number of pods
  replicas: 1
  # -- Same keys as `registry.image`
  image: *image
  service:
    # -- Type of the page's Service, on port 80 without TLS
    type: ClusterIP
    # -- Annotations of the page's Service
    annotations: {}
  serviceAccount:
    # -- Creates the page's service account; it may read and change CachedImages, and watch the cache nodes' StatefulSet and the EndpointSlices of the release's namespace
    create: true
    # -- Name of the service account
    name: ""
    # -- Annotations of the service account
    annotations: {}
    # -- Labels of the service account
    extraLabels: {}
  # -- Log level, as for `registry.verbosity`
  verbosity: INFO
  # -- Pull secrets
  imagePullSecrets: []
  # -- Annotations of the Deployment
  annotations: {}
  # -- Annotations of the pods
  podAnnotations: {}
  # -- Labels of the pods
  podLabels: {}
  # -- Security context of the pods, merged with the restricted default
  podSecurityContext: {}
  # -- Security context of the containers, merged with the restricted default
  securityContext: {}
  # -- Node selector, in addition to `kubernetes.io/os: linux`
  nodeSelector: {}
  # -- Tolerations
  tolerations: []
  # -- Affinity; if empty, pods prefer separate nodes
  affinity: {}
  # -- Topology spread constraints
  topologySpreadConstraints: []
  # -- Priority class
  priorityClassName: ""
  # -- Extra environment variables
  env: []
  # -- Extra environment variables from ConfigMaps and Secrets
  envFrom: []
  # -- Extra command-line arguments
  extraArgs: []
  # -- Extra volumes
  extraVolumes: []
  # -- Extra volume mounts
  extraVolumeMounts: []
  # -- Extra containers
  extraContainers: []
  # -- Init containers
  initContainers: []
  # -- Timing of the readiness probe; the chart sets its handler
  readinessProbe: {}
  # -- Timing of the liveness probe; the chart sets its handler
  livenessProbe: {}
  resources:
    requests:
      # -- CPU request
      cpu: 10m
      # -- Memory request
      memory: 32Mi
    limits:
      # -- Memory limit; a pod that exceeds it is killed
      memory: 512Mi
