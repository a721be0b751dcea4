# For clusters where the cache must outlive a zone: five cache nodes on five nodes of the cluster, a
# volume for each, and more of everything else.
#   helm install kube-image-keeper charts/kube-image-keeper --values charts/kube-image-keeper/values-ha.yaml
registry:
  replicas: 5
  persistence:
    enabled: true
    size: 100Gi
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchExpressions:
              - key: app.kubernetes.io/component
                operator: In
                values: [registry]
              - key: app.kubernetes.io/part-of
                operator: In
                values: [kube-image-keeper]
  resources:
    requests:
      cpu: 500m
      memory: 512Mi
    limits:
      memory: 2Gi
webhook:
  replicas: 3
controllers:
  replicas: 3
