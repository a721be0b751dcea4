# Values for production: three cache nodes with a volume each, on three different machines.
# The cluster needs a default StorageClass, unless you name a class in registry.persistence.storageClass.
# Tests install kuik with this file. The sizes are a starting point, see docs/guides/storage.md.
registry:
  persistence:
    enabled: true
    size: 100Gi
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels:
              app.kubernetes.io/component: registry
              app.kubernetes.io/part-of: kube-image-keeper
  resources:
    requests:
      cpu: 500m
      memory: 512Mi
proxy:
  resources:
    requests:
      # On a node without idle cores, the proxy gets CPU time in proportion to its request.
      cpu: 100m
controllers:
  webhook:
    # The pods in kube-system pull directly, and fall back to the cache if their registry is down.
    fallbackNamespaces: [kube-system]
