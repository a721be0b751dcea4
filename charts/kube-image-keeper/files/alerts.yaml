- name: kube-image-keeper
  rules:
    - alert: KubeImageKeeperNoQuorum
      expr: kube_image_keeper_raft_has_quorum == 0
      for: 2m
      labels:
        severity: critical
      annotations:
        summary: A cache node has no quorum
        description: "{{ $labels.pod }} serves what it has cached, but records nothing new. Check the other cache nodes and the network between them."
    - alert: KubeImageKeeperStateDiffers
      expr: kube_image_keeper_raft_state_differs > 0
      for: 1m
      labels:
        severity: critical
      annotations:
        summary: The state of a cache node differs from that of the other cache nodes
        description: "{{ $labels.pod }} no longer answers pulls by tag; the other cache nodes do. Give it an empty disk as described in docs/runbooks/corruption.md, and report this: it should never happen."
    - alert: KubeImageKeeperCacheNodeAway
      expr: max by (namespace) (kube_image_keeper_node_problems{kind="peer"}) > 0
      for: 15m
      labels:
        severity: warning
      annotations:
        summary: A cache node is unreachable
        description: "{{ $value }} cache nodes in {{ $labels.namespace }} do not respond to their peers. Pulls work, but one more failure may cost the quorum. Check their pods and nodes."
    - alert: KubeImageKeeperNoRedundancy
      expr: >-
        max by (namespace) (kube_image_keeper_node_failure_tolerance) == 0
        and max by (namespace) (kube_image_keeper_raft_voters) > 1
      for: 15m
      labels:
        severity: warning
      annotations:
        summary: The cache does not survive the loss of another cache node
        description: "One more lost cache node in {{ $labels.namespace }} costs the quorum, or the last replica of an image in use. Check that all cache nodes are ready and have free disk space."
    - alert: KubeImageKeeperNoVolumes
      expr: max by (namespace) (kube_image_keeper_controller_cache_without_volumes) > 0
      for: 1h
      labels:
        severity: warning
      annotations:
        summary: The cache nodes have no volumes, because the chart could not query the cluster's storage
        description: "Each cache node in {{ $labels.namespace }} loses its images when its pod moves, and copies them again. If the machines of all cache nodes fail together, the cache is empty. To keep it this way, set registry.persistence.enabled to false. To get volumes, reinstall with it set to true."
    - alert: KubeImageKeeperVolumeLost
      expr: max by (namespace, cache_pod, claim, volume, machine) (kube_image_keeper_controller_cache_volume_lost) > 0
      for: 15m
      labels:
        severity: warning
      annotations:
        summary: The volume of a cache node is on a machine that has left the cluster
        description: "{{ $labels.cache_pod }} cannot start, because its volume {{ $labels.volume }} is on {{ $labels.machine }}. If that machine does not return, delete PersistentVolumeClaim {{ $labels.claim }} and then the pod: the new cache node automatically takes over the vote and the replicas."
    - alert: KubeImageKeeperCopiesMissing
      expr: sum by (namespace, pod) (kube_image_keeper_node_copies_missing) > 0
      for: 1h
      labels:
        severity: warning
      annotations:
        summary: Replicas of cached blobs are missing
        description: "{{ $labels.pod }} should have {{ $value }} more blobs. It copies them from other cache nodes; check that those cache nodes are up and that its disk has free space."
    - alert: KubeImageKeeperDegraded
      expr: sum by (namespace, pod) (kube_image_keeper_node_problems{kind="lag"}) > 0
      for: 15m
      labels:
        severity: warning
      annotations:
        summary: A cache node lags behind the other cache nodes
        description: "{{ $labels.pod }} serves cached images, but learns of new images and tags late. Check its CPU, its disk and its network."
    - alert: KubeImageKeeperKeyLost
      expr: kube_image_keeper_node_lost_key_credentials > 0
      for: 15m
      labels:
        severity: warning
      annotations:
        summary: Stored credentials cannot be decrypted
        description: "The encryption key of {{ $value }} credentials is missing; the log of {{ $labels.pod }} lists them. Private images that are not cached are pulled directly until access is granted again. Restore the key, or wait an hour."
    - alert: KubeImageKeeperDiskFull
      expr: >-
        kube_image_keeper_node_disk_fullness >= 1
        or (sum by (namespace, pod) (kube_image_keeper_node_problems{kind="room"}) > 0)
      for: 15m
      labels:
        severity: warning
      annotations:
        summary: The disk of a cache node is full
        description: "{{ $labels.pod }} serves new images without caching all of them. Add cache nodes, or enlarge its volume and its quota."
    - alert: KubeImageKeeperImagesDoNotFit
      expr: max by (namespace) (kube_image_keeper_node_room_missing_bytes) > 0
      for: 15m
      labels:
        severity: warning
      annotations:
        summary: Images in use do not fit into the cache
        description: "A cache node needs about {{ $value | humanize1024 }}B more. Pulls work, but some images are unavailable when their registry is down. The event CacheFull in {{ $labels.namespace }} and kubectl kuik status name them."
    - alert: KubeImageKeeperDiskHangs
      expr: kube_image_keeper_node_disk_hangs > 0
      for: 2m
      labels:
        severity: critical
      annotations:
        summary: The disk of a cache node hangs
        description: "{{ $labels.pod }} serves what it has in memory, and other cache nodes serve the rest. Check its volume and its node."
    - alert: KubeImageKeeperCorruptBlobs
      expr: sum by (namespace, pod) (increase(kube_image_keeper_node_scrub_bad_copies_total[1d])) > 0
      for: 1m
      labels:
        severity: warning
      annotations:
        summary: Files on the disk of a cache node were corrupt or missing
        description: "{{ $labels.pod }} lost cached blobs in the last day, and fetches them again automatically. If the alert returns, replace the disk."
    - alert: KubeImageKeeperObjectStoreUnhealthy
      expr: max by (namespace) (max_over_time(kube_image_keeper_node_problems{kind="store"}[5m])) > 0
      for: 15m
      labels:
        severity: warning
      annotations:
        summary: The cache cannot use its object store
        description: "Pulls in {{ $labels.namespace }} use the disks of the cache nodes and the source registries, and new blobs may wait for their upload. The event ObjectStoreUnhealthy and kubectl kuik status say why."
    - alert: KubeImageKeeperSourceDown
      expr: sum by (namespace) (increase(kube_image_keeper_node_stale_answers_total[5m])) > 0
      for: 15m
      labels:
        severity: info
      annotations:
        summary: A source registry is unavailable, and its images are served from the cache
        description: "Pulls of cached images work. Tags may be outdated until the registry responds again. The log of the cache nodes names the registry."
    - alert: KubeImageKeeperOnlyCopy
      expr: max by (namespace, reason) (kube_image_keeper_controller_only_copies) > 0
      for: 15m
      labels:
        severity: warning
      annotations:
        summary: The cache has the only copy of images that are in use
        description: "Source registries no longer have {{ $value }} images, or deny access to them ({{ $labels.reason }}). Pulls through the cache work, and direct pulls fail. kubectl kuik images --only only-copy lists them. If a registry has deleted an image because it is malicious, stop it with kubectl kuik recall."
    - alert: KubeImageKeeperImagesLost
      expr: max by (namespace) (kube_image_keeper_node_images_lost) > 0
      for: 15m
      labels:
        severity: critical
      annotations:
        summary: The cache has lost images that are pinned or in use
        description: "The cache cannot fetch {{ $value }} lost images again. Load their archive again, or try kubectl kuik rescue."
    - alert: KubeImageKeeperOnlyCopiesAtRisk
      expr: max by (namespace) (kube_image_keeper_node_only_copies_at_risk) > 0
      for: 2m
      labels:
        severity: warning
      annotations:
        summary: The cache is filling up, and may have to evict images that only it has
        description: "Unused images in {{ $labels.namespace }} that their registries have lost will make room for images that are pulled or pinned. kubectl kuik images --only only-copy lists them: pin or save those that you need."
    - alert: KubeImageKeeperProxyGoesAround
      expr: sum by (namespace, cache_node) (min_over_time(kube_image_keeper_proxy_node_breaker_open[10m])) > 0
      for: 5m
      labels:
        severity: warning
      annotations:
        summary: A cache node is unreachable for proxies
        description: "Cache node {{ $labels.cache_node }} does not respond to {{ $value }} proxies. Check its pod, and the network between it and the proxies."
    - alert: KubeImageKeeperMirrorNotWritten
      expr: sum by (namespace) (kube_image_keeper_proxy_mirror{state="not_written"}) > 0
      for: 15m
      labels:
        severity: warning
      annotations:
        summary: Nodes pull without the cache
        description: "kuik is not the mirror of the container runtime on {{ $value }} nodes. kubectl kuik preflight names the nodes and the cause."
    - alert: KubeImageKeeperImagesUnprotected
      expr: max by (namespace, reason) (kube_image_keeper_controller_images_in_use{reason=~"NoProxy|MirrorBypassed|NoGrant"}) > 0
      for: 15m
      labels:
        severity: warning
      annotations:
        summary: Cached images would not reach new pods in an outage
        description: "Pulls of {{ $value }} images in use do not reach the cache ({{ $labels.reason }}). kubectl kuik images --only at-risk lists them with the cause."
    - alert: KubeImageKeeperCoolDownOverdue
      expr: max by (namespace) (kube_image_keeper_controller_overdue_tags) > 0
      for: 15m
      labels:
        severity: warning
      annotations:
        summary: Tags get no updates
        description: "{{ $value }} tags in use move faster than their cool-down, so they stay at an old image. kubectl kuik images --only held,attention lists them."
    - alert: KubeImageKeeperPeersUnreachable
      expr: count by (namespace) (increase(kube_image_keeper_proxy_peer_pauses_total[1h]) > 0)
      for: 5m
      labels:
        severity: warning
      annotations:
        summary: Proxies cannot reach one another
        description: "{{ $value }} proxies have paused peer exchange, and read from the cache nodes. Check that the nodes can reach one another at peers.port."
    - alert: KubeImageKeeperPullsFail
      expr: sum by (namespace) (rate(kube_image_keeper_proxy_requests_total{outcome=~"unavailable|timed_out"}[10m])) > 0
      for: 15m
      labels:
        severity: warning
      annotations:
        summary: Image pulls fail
        description: "Neither the cache nor the source registry can serve some images. The log of the proxies names them."
    - alert: KubeImageKeeperWebhookAway
      expr: >-
        (count by (namespace) (last_over_time(kube_image_keeper_webhook_proxies_ready[1d]))
        unless count by (namespace) (kube_image_keeper_webhook_proxies_ready))
        or sum(rate(apiserver_admission_webhook_fail_open_count{name=~".+[.]kuik[.]enix[.]io"}[3m])) > 0
      for: 10m
      labels:
        severity: warning
      annotations:
        summary: The webhook is unavailable
        description: "No webhook pod reports metrics, or the API server cannot reach the webhook. New pods are created unchanged and pull directly."
    - alert: KubeImageKeeperNoLeader
      expr: >-
        max by (namespace) (kube_image_keeper_controller_is_leader) == 0
        or (count by (namespace) (last_over_time(kube_image_keeper_controller_is_leader[1d]))
        unless count by (namespace) (kube_image_keeper_controller_is_leader))
      for: 10m
      labels:
        severity: warning
      annotations:
        summary: No controller is the leader
        description: "Pulls work. But new pods pull private images directly, certificates are not renewed, new recalls have no effect, startup taints stay, and CachedImages are not updated. Check the controllers' logs."
    - alert: KubeImageKeeperActionsFail
      expr: sum by (namespace) (rate(kube_image_keeper_controller_actions_failed_total[15m])) > 0
      for: 1h
      labels:
        severity: warning
      annotations:
        summary: Actions of the controller keep failing
        description: "The controller retries them. Its log names the action and the reason."
    - alert: KubeImageKeeperCertificateEnds
      expr: max by (namespace, secret) (kube_image_keeper_controller_certificate_not_after_timestamp) - time() < 30 * 86400
      for: 1h
      labels:
        severity: critical
      annotations:
        summary: A certificate is about to expire
        description: "The certificate in Secret {{ $labels.secret }} expires in {{ $value | humanizeDuration }}, and should have been renewed long ago. The controllers' log says why the renewal failed. Once it has expired, kuik's components cannot connect to each other."
    - alert: KubeImageKeeperSharedPortCertificate
      expr: max by (namespace) (kube_image_keeper_node_share_certificate_problem) == 1
      for: 15m
      labels:
        severity: warning
      annotations:
        summary: The certificate of the shared port needs attention
        description: "The certificate with which the cache serves CI and other clusters is missing, expires soon or has expired, or its replacement was refused. kubectl kuik status says which. Without a valid certificate, these clients fail or bypass the cache."
