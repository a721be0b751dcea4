# For RKE2, which has no StorageClass: install one first, and make it the default.
# If registries.yaml has a mirror for "*", see "k3s and RKE2" in docs/start/platforms.md.
# Tested: rendered and validated. Only read: everything about RKE2, in its documentation.
registry:
  persistence:
    enabled: true
mirror:
  # Only for mode: mirror.
  containerd:
    configPath: /var/lib/rancher/rke2/agent/etc/containerd/certs.d
peers:
  # Only for peer exchange.
  contentStore: /var/lib/rancher/rke2/agent/containerd/io.containerd.content.v1.content
