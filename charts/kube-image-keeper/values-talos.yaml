# For Talos, which has no StorageClass: install one first, and make it the default.
# Talos enforces Pod Security "baseline". The chart labels the proxies' namespace, which needs more.
# Tested: rendered and validated. Only read: everything about Talos, in its documentation.
registry:
  persistence:
    enabled: true
mirror:
  # Only for mode: mirror. Talos manages containerd's files, so add http://localhost:7439 as the mirror of all
  # registries in the machine's configuration.
  write: false
