# For production: three cache nodes with a volume each, on three different machines.
# Needs a default StorageClass, or a name in registry.persistence.storageClass.
# Tested: installed on the test cluster. The sizes are a starting point, see docs/guides/storage.md.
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
controllers:
  webhook:
    # System pods pull directly, and fall back to the cache if their registry is down.
    fallbackNamespaces: [kube-system]
