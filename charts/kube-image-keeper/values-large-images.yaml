# For images of about 30 GB, such as those with models. Needs a default StorageClass.
# Tested: rendered and validated. The numbers are calculated, not measured.
registry:
  # With one earlier version of each tag, a volume has room for about eight such images.
  versionsKept: 1
  persistence:
    enabled: true
    size: 500Gi
  # A cache node that is removed hands over its replicas. A full volume takes about 70 minutes at 1 Gb/s.
  terminationGracePeriodSeconds: 5400
proxy:
  # During an upgrade, the old proxy finishes its pulls. One image takes 40 minutes at 100 Mb/s.
  terminationGracePeriodSeconds: 2400
prefetch:
  # Pulls images onto nodes before pods need them, see docs/guides/prefetch.md.
  enabled: true
  nodesAtOnce: 6
