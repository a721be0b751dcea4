# Values of kube-image-keeper (kuik). Each component has a section:
#   registry     the cache nodes, which store the images
#   proxy        the pod on every node through which the container runtime pulls, at localhost:7439
#   webhook      rewrites the images of new pods, so that they are pulled through the proxy
#   controllers  manage CachedImages and certificates, and read pull secrets
#   registryUI   the web page
# `<fullname>` stands for the prefix of all object names, see `fullnameOverride`.
#
# The chart also accepts every key of kube-image-keeper v1. The notes after an install list the keys that you have set and
# that have no effect. `# --` starts the description of a value, and the table in README.md is generated from these descriptions.

global:
  # -- Registry for all images of this chart; overrides `image.registry`
  imageRegistry: ""
  # -- Pull secrets for all pods of this chart, in addition to each component's `imagePullSecrets`
  imagePullSecrets: []
  # -- Labels for all objects
  commonLabels: {}
  # -- Node selector for all pods except the proxies
  nodeSelector: {}
  # -- Tolerations for all pods of this chart, in addition to each component's `tolerations`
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
# -- Adapts the chart to OpenShift: OpenShift chooses the user and group ids of the pods, and the chart requests access to the host network. `auto` does so if the cluster has OpenShift's API; `true` and `false` override that. With `helm template`, pass `--api-versions security.openshift.io/v1` or set `true`
openshift: auto
# -- Address that all pods listen on: `[::]` means all IPv6 and IPv4 addresses, `0.0.0.0` all IPv4 addresses
listenAddress: "[::]"

image:
  # -- Registry of kuik's image, which contains all components. The default `kuik.invalid` is a placeholder that `make install` and published charts replace. If you keep the placeholder but change `image.repository`, the chart uses `ghcr.io`
  registry: kuik.invalid
  # -- Repository of the image
  repository: kube-image-keeper/kube-image-keeper-ha
  # -- Tag of the image; the chart's appVersion if empty
  tag: ""
  # -- Digest of the image, with or without a tag
  digest: ""
  # -- Pull policy of the image
  pullPolicy: IfNotPresent

# -- Days after which the CachedImage of an unused image is deleted, provided that its registry still has the image. It is deleted earlier if the disks of the cache nodes are full. The image's layers leave the disks an hour later (`registry.unusedGrace`)
cachedImagesExpiryDelay: 30
# -- Architectures for which an image is cached before anybody pulls it: a list, or `[auto]` for the architectures of the cluster's Linux nodes. Other architectures are cached when they are pulled
architectures: [auto]
# -- Registries whose certificate kuik does not verify, as `host` or `host:port`. For a registry with plain HTTP, write `http://host:port`
insecureRegistries: []
# -- CA certificates to trust in addition to the system's, as the name of a Secret and its keys: `{secretName: ..., keys: [...]}`. The proxies need a copy of the Secret in their own namespace. Pods start even if the Secret is missing. Changes take effect within minutes
rootCertificateAuthorities: {}

upstream:
  # -- Settings for the registries that your images come from, by host: `url`, `mirrors`, `insecure`, `realms`, `connections_max`, `background_bytes_per_second` (docs/guides/source-registries.md)
  hosts: {}
  # -- Registries that kuik never contacts, such as `[builds.internal]`, or `["*"]` in an air gap. You put their images into the cache with `kubectl kuik load` (docs/guides/air-gap.md)
  offline: []
  # -- Another kuik, the parent, from which the cache nodes download the images of the listed registries before they try these registries: `{url: "https://kuik.corp:5003", registries: [docker.io]}`. Put the login for the parent into `upstream.credentialsSecret` (docs/guides/share.md)
  parent: {}
  # -- Secret with the cache nodes' own credentials for registries, such as a paid Docker Hub account or a company registry. The Secret must be in the release's namespace, and have the type `kubernetes.io/dockerconfigjson` or the older `kubernetes.io/dockercfg`. Every namespace can use the images that these credentials give access to, unless `access.rules` restricts them. Changes take effect within minutes
  credentialsSecret: ""

access:
  # -- Access rules. A rule makes repositories private, and names the namespaces that may use them without a pull secret: `[{repositories: "corp.azurecr.io/*", namespaces: ["shop-*"], credentials: azure}]`. The first matching rule applies. With `credentials` (`aws`, `gcp` or `azure`), the cache nodes log in with the cloud identity of their pods (docs/guides/cloud-registries.md). `accounts` names the accounts that may pull the repositories from the shared port (`share`). Changes take effect within minutes
  rules: []
  # -- Lets access rules with `credentials: aws` or `azure` use the cloud identity of the machine if the pods of the cache nodes have no identity
  instanceCredentials: false

share:
  # -- Opens the shared port, a read-only port from which CI runners, laptops and other clusters can pull. It serves only the registries in this list, such as `[docker.io]`. If the list is empty, the port is closed (docs/guides/share.md)
  registries: []
  # -- Secret with the accounts of the shared port. Each key is the name of an account, and its value is a token of at least 32 characters. Changes take effect within minutes
  accountsSecret: ""
  # -- Serves public images on the shared port without a login. Docker's `registry-mirrors` setting needs this
  anonymous: false
  # -- Secret of type `kubernetes.io/tls` with the certificate of the shared port
  tlsSecret: ""
  # -- Serves the shared port without TLS, for use behind an Ingress that terminates TLS
  plainHttp: false
  # -- Maximum number of connections to the shared port of each cache node
  connectionsMax: 512
  # -- Maximum rate at which each cache node sends on the shared port, in bytes per second: at least 1000000, or 0 for no limit
  bytesPerSecond: 0
  service:
    # -- Type of the shared port's Service, `<fullname>-share`
    type: ClusterIP
    # -- Port of the Service
    port: 5003
    # -- NodePort of the Service; 0 lets Kubernetes choose
    nodePort: 0
    # -- Annotations of the Service, for example to get an internal load balancer
    annotations: {}
    # -- Networks that may reach the Service's load balancer
    loadBalancerSourceRanges: []

freshness:
  # -- When a pull of a cached tag asks the registry whether the tag has moved: `always` (one HEAD request per pull), `after: 10m` (if the last check is older than that) or `never`
  default: always
  # -- Exceptions to `freshness.default` for some images: `[{pattern: "docker.io/library/*:1.*", policy: "after: 1h"}]`. The first matching rule applies
  rules: []
  # -- How often kuik asks the registries whether they still have the images in use. The check also renews the date of each image's last pull, so that a registry's retention rule does not delete the image. If empty, only pulls and `kubectl kuik check` ask the registries
  checkInterval: 24h

# -- Log format: `json` or `text`
logFormat: json

crds:
  # -- Installs and upgrades the CRDs: CachedImage, Repository, Prefetch and Recall
  install: true
  # -- Keeps the CRDs, and with them all their objects, when the release is uninstalled
  keep: true

rbac:
  # -- Creates the roles and role bindings. If false, you have to create the roles and bind them to the service accounts yourself
  create: true
  # -- Allows the controllers to `get` Secrets by name, but not to `list` them, so that they can read the pull secrets of pods. If false, kuik cannot use pull secrets to cache private images
  pullSecrets: true
  # -- Allows the webhook to create and update pods as a dry run. The dry run shows whether another admission policy or webhook would reject or change a pod with rewritten images, and kuik leaves such a pod unchanged. If false, the webhook rewrites pods without that check, and such a policy can keep pods from starting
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
  # -- Where the TLS certificates for the connections between kuik's components come from: `self` (the controllers issue and renew them), `certManager` (cert-manager does) or `existing` (you provide Secrets)
  mode: self
  # -- With the mode `certManager`: an issuer to use instead of the issuer that the chart creates. It must be a ClusterIssuer, unless the proxies run in the release's namespace
  issuerRef: {}
  # -- With the mode `existing`: PEM of the CA that signed the webhook's certificate, in base64
  caBundle: ""
  existingSecrets:
    # -- With the mode `existing`: Secret of the cache nodes, with the keys ca.crt, tls.crt and tls.key
    registry: ""
    # -- With the mode `existing`: Secret of the proxies, in the proxies' namespace
    proxy: ""
    # -- With the mode `existing`: Secret of the webhook
    webhook: ""
    # -- With the mode `existing`: Secret of the controllers
    controllers: ""

networkPolicy:
  # -- Creates NetworkPolicies that let only kuik's own pods reach the control port of the cache nodes. NetworkPolicies do not apply to the proxies, which use the host network
  enabled: true
  # -- Who may reach the ports for health and metrics, as a list of NetworkPolicy peers; everyone if empty
  metricsFrom: []

priorityClassQuota:
  # -- Creates a ResourceQuota that allows kuik's pods to use the critical priority classes. Some clusters, such as GKE, require it
  create: true

cleanup:
  # -- Runs a job before an uninstall. The job removes the webhook, and gives pods that wait for an image their original image back. `auto` runs the job if Helm could query the cluster when it rendered the chart, which `helm template` and Argo CD cannot; `true` and `false` override that
  enabled: auto
  # -- Stops the first attempt to uninstall if running pods have a rewritten image and `imagePullPolicy: Always`, because these pods could not restart without kuik. The job names the pods. A second attempt goes ahead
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
  # -- NodePort, from 30000 to 32767, on which the cache serves kuik's own image and nothing else. New nodes can then pull kuik's image even if its registry is down. 0 disables the port
  nodePort: 0

startupTaint:
  # -- Removes a taint from each new node once kuik works there, so that the node's first pods pull from the cache. Your node pools must set the taint (docs/guides/new-nodes.md). This allows the controllers to patch nodes
  enabled: false
  # -- Key of the taint. The cluster autoscaler recognizes the prefix of the default as that of a startup taint
  key: startup-taint.cluster-autoscaler.kubernetes.io/kuik
  # -- Time after the creation of a node at which the taint is removed in any case
  timeout: 5m
  # -- Names of the Prefetches whose images a node must have first. Needs `prefetch.enabled`
  prefetches: []

# -- How pulls reach the cache. `rewrite`: a webhook changes the images of new pods to `localhost:7439/...`. `mirror`: the container runtimes use kuik as a registry mirror, and no pod is changed. `both`: does both, which you need while you switch from one mode to the other (docs/guides/mirror.md)
mode: rewrite

mirror:
  # -- In mirror mode, writes kuik's mirror entry into the configuration of each node's container runtime, from a container that runs as root. Set it to false if you configure the mirror through your platform
  write: true
  # -- Registries that already have a directory of their own in containerd's `config_path`, and in which kuik should insert itself as the first mirror. Other registries with such a directory bypass the cache
  prepend: []
  # -- Registries that the nodes always pull from directly in mirror mode
  skip: []
  containerd:
    # -- containerd's `config_path` for registries, exactly as it is written in containerd's configuration. Set it to `""` if no node runs containerd
    configPath: /etc/containerd/certs.d:/etc/docker/certs.d
  crio:
    # -- Registries that CRI-O pulls through the cache in mirror mode. This works only for public images
    registries: []

peers:
  # -- Turns on peer exchange: the proxies get large layers from one another, which takes load off the cache nodes. The proxies read containerd's content store for that (docs/guides/peer-exchange.md)
  enabled: false
  # -- Number of proxies to which one proxy or cache node sends the same layer, from 1 to 16. Use 1 if a single pull already fills a node's network link
  fanOut: 3
  # -- Port on every node at which a proxy serves the other proxies
  port: 7442
  # -- Directory of containerd's content store on the nodes. If empty, the proxies receive layers but send none
  contentStore: /var/lib/containerd/io.containerd.content.v1.content

zones:
  # -- Lets each proxy read layers from the cache nodes in its own zone (docs/guides/zones.md)
  localReads: true

prefetch:
  # -- Turns on prefetching: Prefetch objects then pull images onto nodes before pods need them (docs/guides/prefetch.md). This allows the controllers to create and delete pods in the release's namespace
  enabled: false
  # -- Maximum number of nodes that prefetch at the same time, for all Prefetches together. If null, 20, or 300 with `peers.enabled`
  nodesAtOnce: null
  # -- Tolerations of the pods that prefetch. The default tolerates all taints, because each Prefetch selects its own nodes
  tolerations: [{operator: Exists}]
  # -- Priority class of the pods that prefetch. If empty, the chart creates a class with less than the default priority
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
      # -- Memory limit of each container. Starting the container needs more memory than the program in it does
      memory: 64Mi

tests:
  # -- Adds the pod that `helm test` runs. `auto` adds it if Helm could query the cluster when it rendered the chart; `true` and `false` override that
  enabled: auto
  # -- Namespace in which `helm test` creates a pod as a dry run. It must be a namespace whose pods kuik rewrites
  namespace: default

prometheusRule:
  # -- Creates a PrometheusRule with alerts, for the Prometheus operator
  create: false
  # -- Labels of the PrometheusRule
  extraLabels: {}
  # -- URL at which you publish docs/runbooks/alerts.md. Each alert then links to its section of that page
  runbookUrl: ""

grafanaDashboard:
  # -- Creates a ConfigMap with a Grafana dashboard, for Grafana's sidecar
  create: false
  # -- Labels of the ConfigMap
  labels: {grafana_dashboard: "1"}
  # -- Annotations of the ConfigMap
  annotations: {}

# -- Additional Kubernetes objects to create. They may contain Helm templates
extraObjects: []

registry:
  # -- Number of cache nodes, the pods that store the images. Four cache nodes have more bandwidth and space than three, but survive no more failures; the same holds for six and five. You can change the number at any time, unless CHANGELOG.md forbids it during an upgrade. No other pod restarts, and a cache node that is removed first hands its data over. `null` leaves the number to an autoscaler, which works with Helm but not with Argo CD
  replicas: 3
  # -- Number of cache nodes that store each layer. Each such copy is called a replica, and a cache node has at most one replica of a layer
  copies: 3
  # -- Maximum rate at which each cache node copies missing layers from the other cache nodes, in bytes per second, such as `50M` or `50Mi`. The minimum is `1M`, and empty means 50 MB/s. Lower the rate if the copying after a change of the cache nodes takes bandwidth from other traffic. A change of this value restarts the cache nodes one after the other, and without volumes each cache node then copies all its layers again
  copyBytesPerSecond: ""
  # -- How long an image stays in the cache after its CachedImage was deleted or has expired, such as `30m`, `1h` or `7d`. An image that is used during that time stays longer. If more than half of all images, and more than ten, are deleted together, the cache assumes a mistake and keeps them for a day, as long as it has free space. A change of this value restarts the cache nodes
  unusedGrace: 1h
  # -- If true, an unused image expires or is evicted only if its registry still has it. Set it to `false` if you must not keep images that their registries have deleted. A change of this value restarts the cache nodes
  keepOnlyCopies: true
  # -- Number of earlier versions of a tag that stay in the cache when the tag moves, so that you can roll the tag back. A change of this value restarts the cache nodes
  versionsKept: 2
  # -- Each cache node reads all layers on its disk once in this number of days, to find and replace corrupt or missing files. The maximum is 365, and `null` means 20 days. 0 turns this check off; a corrupt layer that a pull finds is then still replaced, but not reported. A change of this value restarts the cache nodes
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
    # -- Where the cache nodes store their data. `true`: each cache node gets a PersistentVolumeClaim. `false`: each cache node gets an emptyDir, which is lost with its pod. `auto`: volumes if the cluster has a default StorageClass that provisions them, and emptyDirs otherwise; an upgrade keeps what is installed. Argo CD and `helm template` cannot query the cluster, so set `true` or `false` with them
    enabled: auto
    # -- StorageClass of the volumes; null for the cluster's default, `-` for none
    storageClass: null
    # -- Access modes of the volumes
    accessModes: ReadWriteOnce
    # -- Size of each volume, or size limit of each emptyDir
    size: 20Gi
    # -- Maximum disk usage of a cache node: a size, `none` (limited only by the volume), or `auto`. `auto` means the size of the volume claim. For an emptyDir it means 90 % of the size limit, because the kubelet evicts a pod that exceeds that limit. After you have enlarged the volumes, raise `size` too; with Argo CD or `helm template`, raise `quota` instead
    quota: auto
    # -- Annotations of the volume claims
    annotations: {}
    retention:
      # -- Whether to `Retain` or `Delete` the volumes when the StatefulSet is deleted
      whenDeleted: Retain
      # -- Whether to `Retain` or `Delete` volumes when the StatefulSet is scaled down
      whenScaled: Retain
    # -- Replaces the volume of a cache node automatically, ten minutes after the machine with that volume has left the cluster. The controllers then delete the cache node's claim and pod. They replace one volume at a time, and only while the cache has a quorum and all other cache nodes are ready
    replaceLost: false
    # -- Stores the layers in S3 or a compatible object store. The keys are `bucket`, `region`, `regionendpoint`, `secure`, `rootdirectory`, `forcepathstyle`, `encrypt`, `keyid`, `accesskey` and `secretkey` (docs/guides/object-store/index.md)
    s3: {}
    # -- Secret with the credentials for S3, in the keys `accessKey` and `secretKey`
    s3ExistingSecret: ""
    # -- Stores the layers in Google Cloud Storage. The keys are `bucket`, `rootdirectory`, `credentials` and `keyfile`
    gcs: {}
    # -- Secret with the credentials for Google Cloud Storage, in the key `credentials.json`
    gcsExistingSecret: ""
    # -- Stores the layers in Azure Blob Storage. The keys are `container`, `rootdirectory`, `accountname`, `accountkey`, `realm` and `serviceurl`
    azure: {}
    # -- Secret with the credentials for Azure Blob Storage, in the keys `accountname` and `accountkey`
    azureExistingSecret: ""
    # -- Lets the cache nodes get credentials for the object store from the metadata service of their machine, if they have no other credentials. GKE's Workload Identity requires this
    instanceCredentials: false
    # -- Where a new cache with an object store keeps its layers. `store`: in the bucket, and the volumes are only a cache in front of it. `both`: in the bucket and on the volumes. `nodes`: only on the volumes. To change this for an existing cache, use `kubectl kuik blobs move`
    blobHome: store
    # -- Namespaces whose images always stay on the volumes, because the object store cannot start or be reached without these images. The volumes also keep, without being told, the cached images of all DaemonSets, of `kube-system`, of `controllers.webhook.fallbackNamespaces`, and of the object store's namespace if its endpoint is a Service
    bootstrapNamespaces: []
  backup:
    # -- Schedule of backups in cron's format, such as `0 3 * * *`; no backups if empty. A job then saves the cache's record of its images to a volume. A backup contains no layers
    schedule: ""
    # -- Number of backups to keep
    keep: 7
    # -- Existing volume claim for the backups. If empty, the chart creates a claim, which stays after an uninstall
    existingClaim: ""
    # -- StorageClass of the claim that the chart creates for the backups; null for the cluster's default, `-` for none
    storageClass: null
    # -- Size of the claim that the chart creates for the backups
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
    # -- Type of the cache nodes' Service
    type: ClusterIP
    # -- Annotations of the cache nodes' Service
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
  # -- Seconds that a stopping cache node may take. A cache node that is removed uses this time to hand its data over. A cache node without a volume uses it to wait for other cache nodes that are restarting. An ordinary restart takes a few seconds, whatever the value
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
  # -- Namespace of the proxies, the pods on every node that the container runtime pulls through. If empty, `<release namespace>-proxy`. The proxies use the host network, so Pod Security must allow `privileged` in this namespace
  namespaceOverride: ""
  # -- Creates the proxies' namespace, with the Pod Security level `privileged`. Has no effect if the proxies run in the release's namespace
  createNamespace: true
  # -- Port at which the proxy serves pulls on every node. The proxy listens only on loopback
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
  # -- Log level, as for `registry.verbosity`. The numeric levels of kube-image-keeper v1 work too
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
  # -- Tolerations. The default tolerates all taints, because the pods on every node need a proxy to pull their images
  tolerations: [{operator: Exists}]
  # -- Affinity; Fargate and virtual-kubelet nodes are always excluded
  affinity: {}
  # -- Priority class
  priorityClassName: system-node-critical
  # -- Seconds that a terminating proxy has to finish sending layers. The proxy that replaces it already accepts new pulls meanwhile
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
  # -- Number of pods of the webhook, which rewrites the images of new pods
  replicas: 2
  # -- Seconds that the API server waits for the webhook. After this timeout, the API server creates the pod unchanged. The webhook answers within 1.7 s
  timeoutSeconds: 3
  # -- Runs the webhook in the host network. You need this if the API server cannot reach pods, as on EKS with a CNI other than Amazon's
  hostNetwork: false
  # -- Port of the webhook's pods, to which the API server connects
  port: 9443
  # -- Port for health and metrics. If null, the port is 8080. With `hostNetwork` it is 7441 instead, because NodeLocal DNSCache uses 8080 on the nodes
  metricsPort: null
  # -- Same keys as `registry.image`
  image: *image
  service:
    # -- Annotations of the webhook's Service
    annotations: {}
  serviceAccount:
    # -- Creates the webhook's service account. The account may watch the proxies' DaemonSet and, with `prefetch.enabled`, the Prefetches. With `rbac.imagePolicies`, it may also create and update pods, for dry runs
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
  # -- Number of pods of the controllers. One pod is active, and the other pods are on standby
  replicas: 2
  # -- Number of CachedImage changes handled concurrently
  maxConcurrentCachedImageReconciles: 3
  # -- Lets the controllers change the image of a pod that cannot pull it. If the pull through the proxy fails, the pod gets its original image back. If the pull from the registry fails, the pod gets the cached image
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
    # -- Namespaces whose pods are not rewritten, in addition to `kube-system` and kuik's own namespaces
    ignoredNamespaces: []
    # -- Namespaces whose pods pull directly, and use the cache only after the direct pull has failed. Use `[kube-system]` to protect CoreDNS and the CNI. The images of these namespaces are cached even if `ignoredNamespaces` names them too. Needs `controllers.restoreImages`
    fallbackNamespaces: []
    # -- Images that are not rewritten, as regular expressions
    ignoredImages: []
    # -- The only images that are rewritten, as regular expressions. If empty, all images are rewritten
    acceptedImages: []
    # -- Leaves images with the pull policy `Always` unchanged. You do not need this to get current images, because by default the cache checks a tag at its registry at every pull
    ignorePullPolicyAlways: false
    # -- Kinds of owners whose pods are not rewritten, as `group/Kind`. Use it for operators that recreate a pod whose image was changed. Any list, even an empty list, replaces the built-in list
    skipOwners: null
    # -- Labels of pods that are not rewritten, as `key` or `key=value`. Any list, even an empty list, replaces the built-in list
    skipLabels: null
    objectSelector:
      # -- Label expressions that select the pods whose images are rewritten; all pods if empty
      matchExpressions: []

registryUI:
  # -- Runs kuik's web page in the cluster, behind a login. Whoever has the login sees the images and pod names of all namespaces, and can warm, pin and remove images. They can also freeze and roll back tags, and so decide what new pods run
  enabled: false
  auth:
    # -- User name of the login
    username: admin
    # -- Password of the login; if empty, the controllers generate 32 random characters. The user name and the password are in the Secret `<fullname>-registry-ui-basic-auth`. Changes take effect within minutes
    password: ""
    # -- Your own Secret with the keys `username` and `password`, to use instead of the two values above
    existingSecret: ""
  # -- Number of pods
  replicas: 1
  # -- Same keys as `registry.image`
  image: *image
  service:
    # -- Type of the web page's Service, which serves port 80 without TLS
    type: ClusterIP
    # -- Annotations of the web page's Service
    annotations: {}
  serviceAccount:
    # -- Creates the web page's service account. The account may read, create, change and delete CachedImages. It may read, create and patch Repositories, which is how the page freezes and rolls back tags. It may also list Prefetches, and watch the proxies' DaemonSet, the cache nodes' StatefulSet and the EndpointSlices of the release's namespace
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
