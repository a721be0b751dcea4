# Values for clusters where the cache must survive the loss of a zone. They run five larger cache nodes on five different machines,
# each with its own volume, and three pods each of the webhook and the controllers. To install with them:
#   make install REGISTRY=registry.example/team ARGS="--values charts/kube-image-keeper/values-ha.yaml"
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
