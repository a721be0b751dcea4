# Everything that can be turned on is on, so that the tests render and check all of it.
global:
  imageRegistry: registry.corp:5000
  imagePullSecrets: [corp-pull, {name: other-pull}]
  commonLabels: {team: platform}
  nodeSelector: {pool: system}
  tolerations: [{key: dedicated, operator: Exists}]
fullnameOverride: kuik
listenAddress: 0.0.0.0
image:
  digest: sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
architectures: [amd64, linux/arm64/v8]
insecureRegistries: ["https://registry.corp:5000", "http://plain.corp"]
rootCertificateAuthorities: {secretName: corporate-authorities, keys: [root.pem, other.pem]}
share: {registries: [docker.io], accountsSecret: accounts, tlsSecret: share, bytesPerSecond: 50000000, service: {type: NodePort, nodePort: 30503}}
upstream:
  parent: {url: "https://kuik.corp:5003", registries: [quay.io]}
  credentialsSecret: corporate-registries
  hosts:
    docker.io: {url: "https://mirror.corp/", realms: [login.corp], connections_max: 8, background_bytes_per_second: 50000000}
    ghcr.io: {insecure: true, mirrors: ["https://harbor.corp/ghcr"]}
access:
  rules:
    - {repositories: "registry.corp:5000/billing/*", namespaces: [billing, "audit-*"], accounts: [ci]}
    - {repositories: "corp.azurecr.test/*", namespaces: ["*"], credentials: azure}
  instanceCredentials: true
freshness:
  default: "after: 10m"
  checkInterval: 12h
  rules: [{pattern: "docker.io/library/*:1.*", policy: never}]
networkPolicy:
  metricsFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
cleanup: {enabled: true}
ownImage: {nodePort: 30439}
tests: {enabled: true}
prometheusRule: {create: true, extraLabels: {release: prometheus}}
grafanaDashboard: {create: true, annotations: {folder: kuik}}
extraObjects:
  - apiVersion: v1
    kind: ConfigMap
    metadata:
      name: "{{ .Release.Name }}-extra"
  - |
    apiVersion: v1
    kind: ConfigMap
    metadata:
      name: extra-as-text
registry:
  replicas: 5
  persistence: {enabled: true, replaceLost: true, storageClass: fast, accessModes: [ReadWriteOnce], annotations: {a: b}}
  backup: {schedule: "0 3 * * *", storageClass: fast}
  podSecurityContext: {fsGroup: 1000}
  podAnnotations: {a: b}
  podLabels: {c: d}
  annotations: {e: f}
  initContainers: [{name: init, image: busybox}]
  extraContainers: [{name: beside, image: busybox}]
  extraVolumes: [{name: extra, emptyDir: {}}]
  extraVolumeMounts: [{name: extra, mountPath: /extra}]
  extraArgs: [--verbose]
  env: [{name: KUIK_WORKER_THREADS, value: "2"}]
  envFrom: [{configMapRef: {name: environment, optional: true}}]
  service: {annotations: {g: h}}
  serviceAccount: {annotations: {i: j}, extraLabels: {k: l}}
  serviceMonitor: {create: true, extraLabels: {release: prometheus}, relabelings: [{action: labeldrop, regex: pod_template_hash}]}
  readinessProbe: {periodSeconds: 7}
  pdb: {minAvailable: "51%"}
proxy:
  podMonitor: {create: true, relabelings: [{action: labeldrop, regex: pod_template_hash}]}
  verbosity: 4
webhook:
  hostNetwork: true
  podMonitor: {create: true}
  topologySpreadConstraints:
    - {topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app.kubernetes.io/component: webhook}}}
controllers:
  podMonitor: {create: true, relabelings: [{action: labeldrop, regex: pod_template_hash}]}
  webhook:
    skipOwners: [example.org/Database]
    skipLabels: [example.org/role]
mode: both
mirror: {prepend: [registry.corp], skip: [quay.io], crio: {registries: [docker.io]}}
peers: {enabled: true, fanOut: 2}
zones: {localReads: false}
prefetch: {enabled: true, nodesAtOnce: 7, podAnnotations: {a: b}, podLabels: {c: d}}
registryUI:
  enabled: true
  service: {annotations: {a: b}}
  podAnnotations: {c: d}
  podSecurityContext: {sysctls: [{name: net.ipv4.tcp_syncookies, value: "1"}]}
  extraContainers: [{name: beside, image: busybox}]
  extraVolumes: [{name: extra, emptyDir: {}}]
  extraVolumeMounts: [{name: extra, mountPath: /extra}]
