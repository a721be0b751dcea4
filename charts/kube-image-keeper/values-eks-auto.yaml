# Values for EKS with Auto Mode, which replaces every machine within two weeks and comes without a StorageClass.
# To cache images from ECR, you also need an access rule, see docs/guides/cloud-registries.md.
# This file is rendered and validated by tests, but has not run on EKS. What it says about EKS is from the documentation of EKS.

# Mirror mode does not work here, because Auto Mode's container runtime never asks a mirror for layers.
mode: rewrite
registry:
  persistence:
    # With volumes, the cached images survive even if Auto Mode replaces several machines at once.
    enabled: true
    storageClass: kube-image-keeper
# If a later values file also sets extraObjects, it replaces this list. In that case, repeat the StorageClass in that file.
extraObjects:
  - apiVersion: storage.k8s.io/v1
    kind: StorageClass
    metadata:
      name: kube-image-keeper
    provisioner: ebs.csi.eks.amazonaws.com
    parameters: {type: gp3, encrypted: "true"}
    allowVolumeExpansion: true
    volumeBindingMode: WaitForFirstConsumer
    # Only the machines of Auto Mode can attach these volumes.
    allowedTopologies:
      - matchLabelExpressions:
          - {key: eks.amazonaws.com/compute-type, values: [auto]}
