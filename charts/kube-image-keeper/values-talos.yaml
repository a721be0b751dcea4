# Values for Talos. Talos comes without a StorageClass, so install a StorageClass first, and make it the default.
# Talos enforces the Pod Security level "baseline". The proxies need "privileged", and the chart labels their namespace accordingly.
# This file is rendered and validated by tests, but has not run on Talos.
# What it says about Talos is from the documentation of Talos.
registry:
  persistence:
    enabled: true
mirror:
  # This matters only in mirror mode. Talos manages containerd's files itself, so kuik must not write them. Add
  # http://localhost:7439 as the mirror of all registries in the Talos machine configuration instead.
  write: false
