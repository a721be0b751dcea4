# For EKS with Auto Mode, which replaces every machine within two weeks and has no StorageClass.
# Images of ECR also need an access rule, see docs/guides/cloud-registries.md.
# Tested: rendered and validated. Only read: everything about EKS, in its documentation.

# Auto Mode's runtime asks no mirror for layers.
mode: rewrite
registry:
  persistence:
    # Volumes outlive machines, even if several expire together.
    enabled: true
    storageClass: kube-image-keeper
# A later values file with extraObjects replaces this list, so repeat the class there.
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
