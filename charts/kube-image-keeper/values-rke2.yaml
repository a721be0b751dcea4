# Values for RKE2. RKE2 comes without a StorageClass, so install a StorageClass first, and make it the default.
# If RKE2's registries.yaml has a mirror for "*", see "k3s and RKE2" in docs/start/platforms.md.
# This file is rendered and validated by tests, but has not run on RKE2. What it says about RKE2 is from the documentation of RKE2.
registry:
  persistence:
    enabled: true
mirror:
  # Where RKE2's containerd reads its mirrors. This matters only in mirror mode.
  containerd:
    configPath: /var/lib/rancher/rke2/agent/etc/containerd/certs.d
peers:
  # Where RKE2's containerd keeps its layers. This matters only with peers.enabled.
  contentStore: /var/lib/rancher/rke2/agent/containerd/io.containerd.content.v1.content
