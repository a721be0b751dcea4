# Cases in which each alert must fire and must not fire, for `promtool test rules`. Prometheus' clock starts at 0.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: no quorum for five minutes
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_raft_has_quorum{namespace="kuik",pod="registry-0"}'
        values: 0x10
    alert_rule_test:
      - alertname: KubeImageKeeperNoQuorum
        eval_time: 5m
        exp_alerts: [{exp_labels: {severity: critical, namespace: kuik, pod: registry-0}}]
  - name: an election
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_raft_has_quorum{namespace="kuik",pod="registry-0"}'
        values: 1 0 1x10
    alert_rule_test:
      - alertname: KubeImageKeeperNoQuorum
        eval_time: 5m
        exp_alerts: []
  - name: another state than the majority
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_raft_state_differs{namespace="kuik",pod="registry-0"}'
        values: 1x10
    alert_rule_test:
      - alertname: KubeImageKeeperStateDiffers
        eval_time: 5m
        exp_alerts: [{exp_labels: {severity: critical, namespace: kuik, pod: registry-0}}]
  - name: the same state as the majority
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_raft_state_differs{namespace="kuik",pod="registry-0"}'
        values: 0x10
    alert_rule_test:
      - alertname: KubeImageKeeperStateDiffers
        eval_time: 5m
        exp_alerts: []
  - name: a cache node is gone
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_problems{namespace="kuik",pod="registry-0",kind="peer"}'
        values: 1x30
    alert_rule_test:
      - alertname: KubeImageKeeperCacheNodeAway
        eval_time: 20m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik}}]
  - name: a rolling upgrade
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_problems{namespace="kuik",pod="registry-0",kind="peer"}'
        values: 0 1 0 1 0x30
    alert_rule_test:
      - alertname: KubeImageKeeperCacheNodeAway
        eval_time: 20m
        exp_alerts: []
  - name: one more loss costs the quorum
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_failure_tolerance{namespace="kuik",pod="registry-0"}'
        values: 0x30
      - series: 'kube_image_keeper_raft_voters{namespace="kuik",pod="registry-0"}'
        values: 3x30
    alert_rule_test:
      - alertname: KubeImageKeeperNoRedundancy
        eval_time: 20m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik}}]
  - name: a single cache node, and a new image that is being copied
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_failure_tolerance{namespace="one",pod="registry-0"}'
        values: 0x30
      - series: 'kube_image_keeper_raft_voters{namespace="one",pod="registry-0"}'
        values: 1x30
      - series: 'kube_image_keeper_node_failure_tolerance{namespace="kuik",pod="registry-0"}'
        values: 1x10 0 1x20
      - series: 'kube_image_keeper_raft_voters{namespace="kuik",pod="registry-0"}'
        values: 3x31
    alert_rule_test:
      - alertname: KubeImageKeeperNoRedundancy
        eval_time: 20m
        exp_alerts: []
  - name: copies stay missing
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_copies_missing{namespace="kuik",pod="registry-0"}'
        values: 5x90
    alert_rule_test:
      - alertname: KubeImageKeeperCopiesMissing
        eval_time: 80m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik, pod: registry-0}}]
  - name: copies are made again
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_copies_missing{namespace="kuik",pod="registry-0"}'
        values: 5x30 0x60
    alert_rule_test:
      - alertname: KubeImageKeeperCopiesMissing
        eval_time: 80m
        exp_alerts: []
  - name: a cache node stays behind
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_problems{namespace="kuik",pod="registry-0",kind="lag"}'
        values: 1x30
    alert_rule_test:
      - alertname: KubeImageKeeperDegraded
        eval_time: 20m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik, pod: registry-0}}]
  - name: a source registry and a peer are down
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_problems{namespace="kuik",pod="registry-0",kind="source"}'
        values: 1x30
      - series: 'kube_image_keeper_node_problems{namespace="kuik",pod="registry-0",kind="peer"}'
        values: 1x30
    alert_rule_test:
      - alertname: KubeImageKeeperDegraded
        eval_time: 20m
        exp_alerts: []
  - name: keys are gone
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_lost_key_credentials{namespace="kuik",pod="registry-0"}'
        values: 2x30
    alert_rule_test:
      - alertname: KubeImageKeeperKeyLost
        eval_time: 20m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik, pod: registry-0}}]
  - name: keys are there
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_lost_key_credentials{namespace="kuik",pod="registry-0"}'
        values: 0x30
    alert_rule_test:
      - alertname: KubeImageKeeperKeyLost
        eval_time: 20m
        exp_alerts: []
  - name: a full disk
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_disk_fullness{namespace="kuik",pod="registry-0"}'
        values: 1x30
    alert_rule_test:
      - alertname: KubeImageKeeperDiskFull
        eval_time: 20m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik, pod: registry-0}}]
  - name: a disk with room for small layers only
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_disk_fullness{namespace="kuik",pod="registry-0"}'
        values: 0x30
      - series: 'kube_image_keeper_node_problems{namespace="kuik",pod="registry-0",kind="room"}'
        values: 1x30
    alert_rule_test:
      - alertname: KubeImageKeeperDiskFull
        eval_time: 20m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik, pod: registry-0}}]
  - name: a disk with room
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_disk_fullness{namespace="kuik",pod="registry-0"}'
        values: 0x30
      - series: 'kube_image_keeper_node_problems{namespace="kuik",pod="registry-0",kind="room"}'
        values: 0x30
    alert_rule_test:
      - alertname: KubeImageKeeperDiskFull
        eval_time: 20m
        exp_alerts: []
  - name: a disk that hangs
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_disk_hangs{namespace="kuik",pod="registry-0"}'
        values: 1x10
    alert_rule_test:
      - alertname: KubeImageKeeperDiskHangs
        eval_time: 5m
        exp_alerts: [{exp_labels: {severity: critical, namespace: kuik, pod: registry-0}}]
  - name: a disk that hung for a moment
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_disk_hangs{namespace="kuik",pod="registry-0"}'
        values: 0 1 0x10
    alert_rule_test:
      - alertname: KubeImageKeeperDiskHangs
        eval_time: 5m
        exp_alerts: []
  - name: images in use that do not fit
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_room_missing_bytes{namespace="kuik",pod="registry-0"}'
        values: 5000000x30
    alert_rule_test:
      - alertname: KubeImageKeeperImagesDoNotFit
        eval_time: 20m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik}}]
  - name: an image that waits until unused ones have made room
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_room_missing_bytes{namespace="kuik",pod="registry-0"}'
        values: 0x10 5000000x12 0x10
    alert_rule_test:
      - alertname: KubeImageKeeperImagesDoNotFit
        eval_time: 20m
        exp_alerts: []
  - name: a disk that loses blobs
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_scrub_bad_copies_total{namespace="kuik",pod="registry-0"}'
        values: 0x10 2x20
    alert_rule_test:
      - alertname: KubeImageKeeperCorruptBlobs
        eval_time: 20m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik, pod: registry-0}}]
  - name: a disk that lost blobs two days ago
    interval: 1h
    input_series:
      - series: 'kube_image_keeper_node_scrub_bad_copies_total{namespace="kuik",pod="registry-0"}'
        values: 0 2x60
    alert_rule_test:
      - alertname: KubeImageKeeperCorruptBlobs
        eval_time: 50h
        exp_alerts: []
  - name: an outage of a registry
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_stale_answers_total{namespace="kuik",pod="registry-0"}'
        values: 0+1x40
    alert_rule_test:
      - alertname: KubeImageKeeperSourceDown
        eval_time: 30m
        exp_alerts: [{exp_labels: {severity: info, namespace: kuik}}]
  - name: an image in use is deleted at its source, and nothing is refused
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_controller_only_copies{namespace="kuik",pod="controllers-a",reason="GoneAtSource"}'
        values: 0 1x40
      - series: 'kube_image_keeper_controller_only_copies{namespace="kuik",pod="controllers-a",reason="RefusedBySource"}'
        values: 0x41
    alert_rule_test:
      - alertname: KubeImageKeeperOnlyCopy
        eval_time: 20m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik, reason: GoneAtSource}}]
  - name: a lost image is fetched again after ten minutes
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_images_lost{namespace="kuik",pod="registry-0"}'
        values: 0 1x9 0x30
    alert_rule_test:
      - alertname: KubeImageKeeperImagesLost
        eval_time: 10m
        exp_alerts: []
  - name: a pinned image stays lost
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_images_lost{namespace="kuik",pod="registry-0"}'
        values: 0 1x40
    alert_rule_test:
      - alertname: KubeImageKeeperImagesLost
        eval_time: 20m
        exp_alerts: [{exp_labels: {severity: critical, namespace: kuik}}]
  - name: the cache fills up while it has unused only copies
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_only_copies_at_risk{namespace="kuik",pod="registry-0"}'
        values: 0 1x10
    alert_rule_test:
      - alertname: KubeImageKeeperOnlyCopiesAtRisk
        eval_time: 4m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik}}]
  - name: an eviction ends the shortage within a minute
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_only_copies_at_risk{namespace="kuik",pod="registry-0"}'
        values: 0 1 0x10
    alert_rule_test:
      - alertname: KubeImageKeeperOnlyCopiesAtRisk
        eval_time: 4m
        exp_alerts: []
  - name: an image in use is pushed again after ten minutes
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_controller_only_copies{namespace="kuik",pod="controllers-a",reason="GoneAtSource"}'
        values: 0 1x9 0x30
    alert_rule_test:
      - alertname: KubeImageKeeperOnlyCopy
        eval_time: 10m
        exp_alerts: []
  - name: two stale answers, three minutes apart
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_stale_answers_total{namespace="kuik",pod="registry-0"}'
        values: 0 1 1 1 2x40
    alert_rule_test:
      - alertname: KubeImageKeeperSourceDown
        eval_time: 17m
        exp_alerts: []
  - name: a cache node that a proxy cannot reach
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_proxy_node_breaker_open{namespace="kuik-proxy",pod="proxy-a",node="0",cache_node="0"}'
        values: 1x40
    alert_rule_test:
      - alertname: KubeImageKeeperProxyGoesAround
        eval_time: 30m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik-proxy, cache_node: "0"}}]
  - name: a rolling upgrade of the cache nodes
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_proxy_node_breaker_open{namespace="kuik-proxy",pod="proxy-a",node="0",cache_node="0"}'
        values: 0 1 1 0x40
    alert_rule_test:
      - alertname: KubeImageKeeperProxyGoesAround
        eval_time: 17m
        exp_alerts: []
  - name: a node without the entries of the mirror
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_proxy_mirror{namespace="kuik-proxy",pod="proxy-a",state="not_written"}'
        values: 1x40
    alert_rule_test:
      - alertname: KubeImageKeeperMirrorNotWritten
        eval_time: 30m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik-proxy}}]
  - name: a proxy that starts before the cache nodes
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_proxy_mirror{namespace="kuik-proxy",pod="proxy-a",state="not_written"}'
        values: 1 1 0x40
    alert_rule_test:
      - alertname: KubeImageKeeperMirrorNotWritten
        eval_time: 17m
        exp_alerts: []
  - name: a registry that bypasses the mirror by accident
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_controller_images_in_use{namespace="kuik",pod="controllers-a",reason="MirrorBypassed"}'
        values: 9x40
    alert_rule_test:
      - alertname: KubeImageKeeperImagesUnprotected
        eval_time: 30m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik, reason: MirrorBypassed}}]
  - name: a registry that bypasses the mirror on purpose
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_controller_images_in_use{namespace="kuik",pod="controllers-a",reason="MirrorSkipped"}'
        values: 9x40
    alert_rule_test:
      - alertname: KubeImageKeeperImagesUnprotected
        eval_time: 30m
        exp_alerts: []
  - name: a tag that moves faster than its cool-down
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_controller_overdue_tags{namespace="kuik",pod="controllers-a"}'
        values: 1+0x40
    alert_rule_test:
      - alertname: KubeImageKeeperCoolDownOverdue
        eval_time: 30m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik}}]
  - name: a tag that moves more slowly than its cool-down
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_controller_overdue_tags{namespace="kuik",pod="controllers-a"}'
        values: 0+0x40
    alert_rule_test:
      - alertname: KubeImageKeeperCoolDownOverdue
        eval_time: 30m
        exp_alerts: []
  - name: a firewall between the nodes
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_proxy_peer_pauses_total{namespace="kuik-proxy",pod="proxy-a"}'
        values: 0 0 1x40
    alert_rule_test:
      - alertname: KubeImageKeeperPeersUnreachable
        eval_time: 30m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik-proxy}}]
  - name: a pause of peer exchange long ago
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_proxy_peer_pauses_total{namespace="kuik-proxy",pod="proxy-a"}'
        values: 0 0 1x100
    alert_rule_test:
      - alertname: KubeImageKeeperPeersUnreachable
        eval_time: 90m
        exp_alerts: []
  - name: pulls go on failing
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_proxy_requests_total{namespace="kuik-proxy",pod="proxy-a",outcome="unavailable"}'
        values: 0+1x40
    alert_rule_test:
      - alertname: KubeImageKeeperPullsFail
        eval_time: 30m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik-proxy}}]
  - name: one failed pull
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_proxy_requests_total{namespace="kuik-proxy",pod="proxy-a",outcome="unavailable"}'
        values: 0 1x40
    alert_rule_test:
      - alertname: KubeImageKeeperPullsFail
        eval_time: 16m
        exp_alerts: []
  - name: no pod of the webhook
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_webhook_proxies_ready{namespace="kuik",pod="webhook-a"}'
        values: 3x5 _x40
    alert_rule_test:
      - alertname: KubeImageKeeperWebhookAway
        eval_time: 30m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik}}]
  - name: the API server does not reach the webhook
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_webhook_proxies_ready{namespace="kuik",pod="webhook-a"}'
        values: 3x40
      - series: 'apiserver_admission_webhook_fail_open_count{name="pods.kuik.enix.io",type="admit"}'
        values: 0+1x40
    alert_rule_test:
      - alertname: KubeImageKeeperWebhookAway
        eval_time: 30m
        exp_alerts: [{exp_labels: {severity: warning}}]
  - name: two pods let through, two minutes apart
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_webhook_proxies_ready{namespace="kuik",pod="webhook-a"}'
        values: 3x40
      - series: 'apiserver_admission_webhook_fail_open_count{name="pods.kuik.enix.io",type="admit"}'
        values: 0 1 1 2x40
    alert_rule_test:
      - alertname: KubeImageKeeperWebhookAway
        eval_time: 12m
        exp_alerts: []
  - name: no leader
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_controller_is_leader{namespace="kuik",pod="controllers-a"}'
        values: 0x30
    alert_rule_test:
      - alertname: KubeImageKeeperNoLeader
        eval_time: 20m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik}}]
  - name: no controller
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_controller_is_leader{namespace="kuik",pod="controllers-a"}'
        values: 1x5 _x40
    alert_rule_test:
      - alertname: KubeImageKeeperNoLeader
        eval_time: 30m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik}}]
  - name: a change of the leader
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_controller_is_leader{namespace="kuik",pod="controllers-a"}'
        values: 1 0 0 1x30
    alert_rule_test:
      - alertname: KubeImageKeeperNoLeader
        eval_time: 12m
        exp_alerts: []
  - name: an action that fails for ever
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_controller_actions_failed_total{namespace="kuik",pod="controllers-a"}'
        values: 0+1x120
    alert_rule_test:
      - alertname: KubeImageKeeperActionsFail
        eval_time: 100m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik}}]
  - name: an action that failed at first
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_controller_actions_failed_total{namespace="kuik",pod="controllers-a"}'
        values: 0 5x120
    alert_rule_test:
      - alertname: KubeImageKeeperActionsFail
        eval_time: 70m
        exp_alerts: []
  - name: a certificate with ten days left
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_controller_certificate_not_after_timestamp{namespace="kuik",pod="controllers-a",secret="kuik-registry-tls"}'
        values: 864000x90
    alert_rule_test:
      - alertname: KubeImageKeeperCertificateEnds
        eval_time: 80m
        exp_alerts: [{exp_labels: {severity: critical, namespace: kuik, secret: kuik-registry-tls}}]
  - name: a certificate with a year left
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_controller_certificate_not_after_timestamp{namespace="kuik",pod="controllers-a",secret="kuik-registry-tls"}'
        values: 31536000x90
    alert_rule_test:
      - alertname: KubeImageKeeperCertificateEnds
        eval_time: 80m
        exp_alerts: []
  - name: a certificate of the shared port that was not renewed
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_share_certificate_problem{namespace="kuik",pod="registry-0"}'
        values: 1x30
    alert_rule_test:
      - alertname: KubeImageKeeperSharedPortCertificate
        eval_time: 20m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik}}]
  - name: a certificate of the shared port that was replaced before its key
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_share_certificate_problem{namespace="kuik",pod="registry-0"}'
        values: 0x17 1x1 0x10
    alert_rule_test:
      - alertname: KubeImageKeeperSharedPortCertificate
        eval_time: 20m
        exp_alerts: []
  - name: emptyDirs that nobody chose
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_controller_cache_without_volumes{namespace="kuik",pod="controllers-a"}'
        values: 1x90
    alert_rule_test:
      - alertname: KubeImageKeeperNoVolumes
        eval_time: 80m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik}}]
  - name: volumes
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_controller_cache_without_volumes{namespace="kuik",pod="controllers-a"}'
        values: 0x90
    alert_rule_test:
      - alertname: KubeImageKeeperNoVolumes
        eval_time: 80m
        exp_alerts: []
  - name: the machine of a volume is gone
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_controller_cache_volume_lost{namespace="kuik",pod="controllers-a",cache_pod="registry-1",claim="data-1",volume="pv",machine="n2"}'
        values: 1x30
    alert_rule_test:
      - alertname: KubeImageKeeperVolumeLost
        eval_time: 20m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik, cache_pod: registry-1, claim: data-1, volume: pv, machine: n2}}]
  - name: the volume was replaced after ten minutes
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_controller_cache_volume_lost{namespace="kuik",pod="controllers-a",cache_pod="registry-1",claim="data-1",volume="pv",machine="n2"}'
        values: 1x10 0x20
    alert_rule_test:
      - alertname: KubeImageKeeperVolumeLost
        eval_time: 20m
        exp_alerts: []
  - name: an object store that fails on and off
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_problems{namespace="kuik",pod="registry-0",kind="store"}'
        values: 1 0 0 1 1 0 1 0 0 1 0 1 0 0 1 0 0
    alert_rule_test:
      - alertname: KubeImageKeeperObjectStoreUnhealthy
        eval_time: 16m
        exp_alerts: [{exp_labels: {severity: warning, namespace: kuik}}]
  - name: a restart of the object store
    interval: 1m
    input_series:
      - series: 'kube_image_keeper_node_problems{namespace="kuik",pod="registry-0",kind="store"}'
        values: 1 1 0x15
    alert_rule_test:
      - alertname: KubeImageKeeperObjectStoreUnhealthy
        eval_time: 16m
        exp_alerts: []
