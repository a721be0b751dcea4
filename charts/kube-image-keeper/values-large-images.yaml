# Values for images of about 30 GB, such as images that contain machine learning models. The cluster needs a default StorageClass.
# This file is rendered and validated by tests. Its numbers are calculated, not measured.
registry:
  # If the cache keeps one earlier version of each tag, a volume of 500Gi has room for about eight such tags.
  versionsKept: 1
  persistence:
    enabled: true
    size: 500Gi
  # A cache node that is removed first hands its layers to the other cache nodes.
  # For a full volume, that takes about 70 minutes at 1 Gb/s.
  terminationGracePeriodSeconds: 5400
proxy:
  # During an upgrade, the old proxy needs time to finish its pulls. The pull of one image takes 40 minutes at 100 Mb/s.
  terminationGracePeriodSeconds: 2400
prefetch:
  # Pulls images onto nodes before pods need them, see docs/guides/prefetch.md.
  enabled: true
  nodesAtOnce: 6
