# Every key of kube-image-keeper v1.14's values, as a file of its users may have them.
nameOverride: ""
fullnameOverride: ""
kubeVersion: ""
cachedImagesExpiryDelay: 30
architectures: [amd64]
insecureRegistries:
  - registry.corp:5000
  - http://plain.corp:5000
rootCertificateAuthorities:
  secretName: corporate-authorities
  keys: [root.pem]
controllers:
  maxConcurrentCachedImageReconciles: 3
  replicas: 2
  image:
    repository: ghcr.io/enix/kube-image-keeper
    pullPolicy: IfNotPresent
    tag: ""
  verbosity: INFO
  imagePullSecrets: []
  podAnnotations: {}
  podSecurityContext: {}
  securityContext: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  pdb:
    create: false
    minAvailable: 1
    maxUnavailable: ""
  affinity: {}
  env:
    - name: https_proxy
      value: http://proxy.corp:3128
  readinessProbe:
    httpGet:
      path: /readyz
      port: 8081
  livenessProbe:
    httpGet:
      path: /healthz
      port: 8081
  resources:
    requests:
      cpu: "50m"
      memory: "50Mi"
    limits:
      cpu: "1"
      memory: "512Mi"
  webhook:
    ignoredNamespaces: [kube-public]
    ignoredImages: ["^internal/"]
    acceptedImages: []
    ignorePullPolicyAlways: true
    createCertificateIssuer: true
    certificateIssuerRef:
      kind: Issuer
      name: kube-image-keeper-selfsigned-issuer
    objectSelector:
      matchExpressions:
        - key: team
          operator: NotIn
          values: [games]
  podMonitor:
    create: false
    scrapeInterval: 60s
    scrapeTimeout: 30s
    extraLabels: {}
    relabelings: []
proxy:
  image:
    repository: ghcr.io/enix/kube-image-keeper
    pullPolicy: IfNotPresent
    tag: ""
  hostNetwork: false
  hostPort: 7439
  hostIp: "127.0.0.1"
  metricsPort: 8080
  verbosity: 1
  imagePullSecrets: []
  podAnnotations: {}
  podSecurityContext: {}
  securityContext: {}
  nodeSelector: {}
  tolerations:
    - effect: NoSchedule
      operator: Exists
    - key: CriticalAddonsOnly
      operator: Exists
    - effect: NoExecute
      operator: Exists
  priorityClassName: system-node-critical
  affinity: {}
  env: []
  readinessProbe:
    httpGet:
      path: /readyz
      port: 7439
  livenessProbe:
    httpGet:
      path: /healthz
      port: 7439
  resources:
    requests:
      cpu: "50m"
      memory: "50Mi"
    limits:
      cpu: "1"
      memory: "512Mi"
  podMonitor:
    create: false
    scrapeInterval: 60s
    scrapeTimeout: 30s
    extraLabels: {}
    relabelings: []
  kubeApiRateLimits:
    qps: 5
    burst: 10
registry:
  image:
    repository: registry
    pullPolicy: IfNotPresent
    tag: "2.8"
  replicas: 1
  persistence:
    accessModes: ReadWriteOnce
    enabled: false
    storageClass: null
    size: 20Gi
    s3:
      region: us-east-1
      bucket: registry
    s3ExistingSecret: registry-keys
    disableS3Redirections: true
    gcs:
      bucket: registry
    gcsExistingSecret: registry-keys
    azure:
      container: registry
    azureExistingSecret: registry-keys
  garbageCollection:
    schedule: "0 0 * * 0"
    deleteUntagged: false
    podSecurityContext: {}
    securityContext: {}
    imagePullSecrets: []
    nodeSelector: {}
    affinity: {}
    tolerations: []
    activeDeadlineSeconds: 600
    resources:
      requests:
        cpu: "10m"
        memory: "10Mi"
      limits:
        cpu: "1"
        memory: "512Mi"
    image:
      repository: bitnami/kubectl
      pullPolicy: IfNotPresent
      tag: "latest"
  service:
    type: ClusterIP
  httpSecret: secret
  env:
    - name: REGISTRY_LOG_LEVEL
      value: debug
  readinessProbe:
    httpGet:
      path: /v2/
      port: 5000
  livenessProbe:
    httpGet:
      path: /v2/
      port: 5000
  resources:
    requests:
      cpu: "50m"
      memory: "256Mi"
    limits:
      cpu: "1"
      memory: "1Gi"
  imagePullSecrets: []
  podAnnotations: {}
  podSecurityContext: {}
  securityContext: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  affinity: {}
  pdb:
    create: false
    minAvailable: 1
    maxUnavailable: ""
  serviceMonitor:
    create: false
    scrapeInterval: 60s
    scrapeTimeout: 30s
    extraLabels: {}
    relabelings: []
  serviceAccount:
    create: true
    name: ""
    annotations: {}
    extraLabels: {}
docker-registry-ui:
  enabled: false
  ui:
    proxy: true
    dockerRegistryUrl: http://kube-image-keeper-registry:5000
minio:
  enabled: false
  fullnameOverride: "kube-image-keeper-minio"
  mode: distributed
  provisioning:
    enabled: true
    buckets:
      - name: registry
    usersExistingSecrets:
      - kube-image-keeper-minio-registry-users
    extraVolumes:
      - name: registry-keys
        secret:
          defaultMode: 420
          secretName: kube-image-keeper-s3-registry-keys
    extraVolumeMounts:
      - name: registry-keys
        mountPath: /opt/bitnami/minio/svcacct/registry/
    extraCommands:
      - mc admin info provisioning
rbac:
  create: true
serviceAccount:
  create: true
  name: ""
  annotations: {}
  extraLabels: {}
psp:
  create: false
