//! The help texts of all metrics, for `/metrics` and the tables below `docs/reference/metrics.md`.

/// Returns the metrics of all components, each with its help text.
pub fn help_texts() -> impl Iterator<Item = (&'static str, &'static str)> {
    HELP.into_iter().chain(MORE_HELP.iter().copied())
}

/// New metrics belong here, because the length of [`HELP`] is part of its released type.
const MORE_HELP: &[(&str, &str)] = &[
    (
        "kube_image_keeper_controller_startup_taints_removed_total",
        "Startup taints that were removed from new nodes; the outcome is incomplete if a node did not get all that it waited for",
    ),
    (
        "kube_image_keeper_node_share_certificate_not_after_timestamp",
        "Expiry of the certificate that the shared port uses, in seconds since 1970",
    ),
    (
        "kube_image_keeper_node_share_certificate_problem",
        "1 if the certificate of the shared port is missing, expires soon or has expired, or if its replacement was refused",
    ),
];

/// The metrics of version 0.3.0, in the order of their names, each with its help text. [`help_texts`] has all metrics.
pub const HELP: [(&str, &str); 110] = [
    (
        "kube_image_keeper_controller_actions_failed_total",
        "Changes to the cache or to objects that failed; each is retried",
    ),
    (
        "kube_image_keeper_controller_build_info",
        "Always 1; the label is the version",
    ),
    (
        "kube_image_keeper_controller_cache_volume_lost",
        "1 while the volume of a cache node is on a machine that has left the cluster; the labels name both",
    ),
    (
        "kube_image_keeper_controller_cache_without_volumes",
        "1 if the cache nodes have no volumes although this was not configured",
    ),
    (
        "kube_image_keeper_controller_cached_images",
        "CachedImages by status, and by whether they are cached and expire",
    ),
    (
        "kube_image_keeper_controller_certificate_not_after_timestamp",
        "Expiry of the certificate in a Secret, in seconds since 1970",
    ),
    (
        "kube_image_keeper_controller_containers_with_cached_image",
        "Containers of pods by the status of their image",
    ),
    (
        "kube_image_keeper_controller_events_left_out_total",
        "Kubernetes events that were dropped because too many were waiting",
    ),
    (
        "kube_image_keeper_controller_image_caching_request",
        "Images that were fetched or failed, by registry",
    ),
    (
        "kube_image_keeper_controller_image_put_in_cache_total",
        "Images added to the cache",
    ),
    (
        "kube_image_keeper_controller_image_removed_from_cache_total",
        "Images removed from the cache",
    ),
    (
        "kube_image_keeper_controller_images_in_use",
        "Images in use, by the reason of their condition ServedInOutage",
    ),
    (
        "kube_image_keeper_controller_is_leader",
        "1 if this controller is the leader",
    ),
    (
        "kube_image_keeper_controller_only_copies",
        "Images in use of which the cache has the only copy, by reason",
    ),
    (
        "kube_image_keeper_controller_overdue_tags",
        "Tags in use that get no updates, because they move faster than their cool-down",
    ),
    (
        "kube_image_keeper_controller_pods_restored_total",
        "Pods whose original image was restored because their node could not pull through the cache",
    ),
    (
        "kube_image_keeper_controller_prefetch_images",
        "Pairs of a node and an image of all Prefetches, by state",
    ),
    (
        "kube_image_keeper_controller_prefetch_pod_seconds",
        "Lifetime of the pods that pull for Prefetches",
    ),
    (
        "kube_image_keeper_controller_prefetch_pulls_total",
        "Images that nodes pulled for Prefetches, by outcome",
    ),
    ("kube_image_keeper_controller_repositories", "Repositories by status"),
    ("kube_image_keeper_controller_up", "Always 1"),
    (
        "kube_image_keeper_node_blob_answers_total",
        "Blobs served, by source: this node (local), another cache node (peer), the source registry (upstream)",
    ),
    (
        "kube_image_keeper_node_blob_bytes",
        "Size of all blobs on this cache node",
    ),
    (
        "kube_image_keeper_node_blob_readers",
        "Responses of at least 1 MiB that this cache node is sending, and for which a client waits",
    ),
    ("kube_image_keeper_node_blobs", "Blobs on this cache node"),
    (
        "kube_image_keeper_node_copies_expected",
        "Blobs of which this cache node should have a replica",
    ),
    (
        "kube_image_keeper_node_copies_missing",
        "Blobs of which this cache node should have a replica and does not",
    ),
    (
        "kube_image_keeper_node_copies_missing_bytes",
        "Size of the blobs of which this cache node should have a replica and does not",
    ),
    (
        "kube_image_keeper_node_degraded_reasons",
        "Reasons why this cache node is degraded; its log and /status name them",
    ),
    (
        "kube_image_keeper_node_disk_free_bytes",
        "Free space for this cache node, in bytes",
    ),
    (
        "kube_image_keeper_node_disk_fullness",
        "0: enough space; 1: new blobs are streamed and not cached; 2: no proposals; 3: nothing is recorded",
    ),
    (
        "kube_image_keeper_node_disk_hangs",
        "1 while the disk of this cache node does not respond",
    ),
    (
        "kube_image_keeper_node_disk_total_bytes",
        "Size of the volume of this cache node, or its quota",
    ),
    (
        "kube_image_keeper_node_evicted_bytes_total",
        "Size of the replicas that this cache node has deleted to free space, since their blobs are in the object store",
    ),
    (
        "kube_image_keeper_node_extra_copies_bytes",
        "Size of the replicas that this cache node need not have; it deletes them when its disk is nearly full",
    ),
    (
        "kube_image_keeper_node_extra_copies_deleted_bytes_total",
        "Size of the extra replicas that this cache node has deleted, in bytes",
    ),
    (
        "kube_image_keeper_node_failed_requests_total",
        "Requests that failed on this cache node with a server error (5xx)",
    ),
    (
        "kube_image_keeper_node_failure_tolerance",
        "Cache nodes that can still be lost before there is no quorum, or no replica of an image in use",
    ),
    (
        "kube_image_keeper_node_fills_in_flight",
        "Blobs that this cache node is fetching",
    ),
    (
        "kube_image_keeper_node_fills_queued",
        "Blobs that this cache node will fetch once other fills have ended",
    ),
    (
        "kube_image_keeper_node_images_lost",
        "Pinned or used images that the cache has lost, and has not fetched again",
    ),
    (
        "kube_image_keeper_node_images_removed_total",
        "Unused images that were removed from the cache, as counted by the leader; the label reason is expired, removed or \
         evicted",
    ),
    (
        "kube_image_keeper_node_irreplaceable_bytes",
        "Size of the unpinned images that stay because their registries have lost them, refuse them or do not answer, in \
         bytes; 0 on all nodes but the leader",
    ),
    (
        "kube_image_keeper_node_lost_key_credentials",
        "Stored credentials whose key is missing, as counted by the leader",
    ),
    (
        "kube_image_keeper_node_manifest_answers_total",
        "Manifests served, by source: this node (local), another cache node (peer), the source registry (upstream)",
    ),
    (
        "kube_image_keeper_node_mirror_requests_total",
        "Requests to the mirrors of source registries, by outcome: found, missing or failed",
    ),
    (
        "kube_image_keeper_node_only_copies_at_risk",
        "1 on the leader while the cache is so full that it may have to evict unused only copies; otherwise 0",
    ),
    (
        "kube_image_keeper_node_only_copies_evicted_total",
        "Unused only copies that were evicted to make room for another image, as counted by the leader",
    ),
    (
        "kube_image_keeper_node_parent_bytes_total",
        "Bytes of blobs that came from the parent cache",
    ),
    (
        "kube_image_keeper_node_problems",
        "Current problems of this cache node by kind: disk, lag, peer, quorum, room, source, state, store",
    ),
    (
        "kube_image_keeper_node_range_requests_total",
        "Parallel ranges that downloads have requested, by outcome: complete, refused, broken or stalled",
    ),
    (
        "kube_image_keeper_node_rate_limit_blocked",
        "1 while the source registry refuses the requests of this cache node because of its rate limit",
    ),
    (
        "kube_image_keeper_node_rate_limit_pulls",
        "Pulls that the source registry allows in the window of its rate limit; NaN if unknown",
    ),
    (
        "kube_image_keeper_node_rate_limit_remaining_pulls",
        "Pulls that were left in the rate limit at the last response to this cache node; NaN if unknown",
    ),
    (
        "kube_image_keeper_node_refused_requests_total",
        "Requests that failed on this cache node with a client error (4xx)",
    ),
    (
        "kube_image_keeper_node_room_missing_bytes",
        "About how much more disk space this cache node needs for the images in use, in bytes; 0 if they fit",
    ),
    (
        "kube_image_keeper_node_scrub_bad_copies_total",
        "Blobs whose files on this cache node were found corrupt or missing; it fetches them again",
    ),
    (
        "kube_image_keeper_node_scrub_checked_bytes_total",
        "Size of the blobs that this cache node has read to check them, in bytes",
    ),
    (
        "kube_image_keeper_node_scrub_checked_percent",
        "Part of the blobs on this cache node that the current round of checks has read",
    ),
    (
        "kube_image_keeper_node_scrub_overdue",
        "1 while the current round of checks takes much longer than it should",
    ),
    (
        "kube_image_keeper_node_sent_bytes_total",
        "Bytes of blobs that this cache node has sent; the label to is client or node",
    ),
    (
        "kube_image_keeper_node_shared_requests_total",
        "Requests to the shared port, by HTTP status",
    ),
    (
        "kube_image_keeper_node_shared_sent_bytes_total",
        "Bytes of blobs that the shared port has sent",
    ),
    (
        "kube_image_keeper_node_stale_answers_total",
        "Tags served from the cache because their source registry was unavailable",
    ),
    (
        "kube_image_keeper_node_store_object_bytes",
        "Size of the blobs in the object store",
    ),
    ("kube_image_keeper_node_store_objects", "Blobs in the object store"),
    (
        "kube_image_keeper_node_store_objects_deleted_total",
        "Objects that this cache node has deleted from the object store as garbage",
    ),
    (
        "kube_image_keeper_node_store_problem",
        "1 for the kind of problem that this cache node has with the object store",
    ),
    (
        "kube_image_keeper_node_store_read_bytes_total",
        "Bytes of blobs that this cache node has read from the object store",
    ),
    (
        "kube_image_keeper_node_store_uploaded_bytes_total",
        "Size of the blobs that this cache node has uploaded to the object store",
    ),
    (
        "kube_image_keeper_node_store_uploads_waiting",
        "Blobs that wait for their upload on this cache node; several nodes count the same blob",
    ),
    (
        "kube_image_keeper_node_traffic_failed_total",
        "Requests of clients for manifests and blobs that failed with a server error",
    ),
    (
        "kube_image_keeper_node_traffic_hits_total",
        "Requests of clients for manifests and blobs that needed no download from the source registry",
    ),
    (
        "kube_image_keeper_node_traffic_misses_total",
        "Requests of clients for manifests and blobs that needed a download from the source registry",
    ),
    (
        "kube_image_keeper_node_traffic_peer_bytes_total",
        "Bytes of blobs that proxies read from one another instead of from this cache node",
    ),
    (
        "kube_image_keeper_node_traffic_saved_bytes_total",
        "Size of the responses that were hits, which the source registry did not have to send",
    ),
    (
        "kube_image_keeper_node_traffic_served_bytes_total",
        "Size of the manifests and blobs served to clients",
    ),
    (
        "kube_image_keeper_node_traffic_stale_total",
        "Hits for tags that could not be checked at their source registry",
    ),
    (
        "kube_image_keeper_node_unneeded_copies_deleted_bytes_total",
        "Size of the blobs that this cache node has deleted because no image needs them any more, in bytes",
    ),
    (
        "kube_image_keeper_proxy_answer_seconds",
        "Time from a request to the start of its response",
    ),
    (
        "kube_image_keeper_proxy_bodies_total",
        "Responses by how they ended: complete, truncated by the server, cancelled by the client",
    ),
    (
        "kube_image_keeper_proxy_build_info",
        "Always 1; the label is the version",
    ),
    (
        "kube_image_keeper_proxy_http_requests_total",
        "Requests by registry, status code and whether the cache had the content",
    ),
    (
        "kube_image_keeper_proxy_mirror",
        "1 for the state of mirror mode on this node: used, unused or not_written",
    ),
    (
        "kube_image_keeper_proxy_mirror_requests_total",
        "Requests to the mirrors of source registries, by outcome: found, missing or failed",
    ),
    (
        "kube_image_keeper_proxy_node_breaker_open",
        "1 while this proxy avoids a failing cache node; cache_node is the number of the node",
    ),
    (
        "kube_image_keeper_proxy_peer_failures_total",
        "Failed reads from other proxies, by cause: unreachable, refused, broke_off, wrong_bytes or timed_out",
    ),
    (
        "kube_image_keeper_proxy_peer_pauses_total",
        "Times that this proxy paused peer exchange because it could not connect to other proxies",
    ),
    (
        "kube_image_keeper_proxy_peer_served_bytes_total",
        "Bytes that this proxy sent to other proxies",
    ),
    (
        "kube_image_keeper_proxy_requests_total",
        "Requests by outcome: served by a cache node (node_*), by the source registry (direct), or rejected",
    ),
    (
        "kube_image_keeper_proxy_resumed_bodies_total",
        "Downloads that were interrupted and resumed, by the source that resumed them",
    ),
    (
        "kube_image_keeper_proxy_sent_bytes_total",
        "Bytes sent to clients, by source: a cache node, a peer or the source registry",
    ),
    (
        "kube_image_keeper_proxy_upstream_breaker_opened_total",
        "Times that this proxy opened the circuit breaker for a failing source registry",
    ),
    (
        "kube_image_keeper_raft_applied_index",
        "Index of the last log entry that this cache node has applied",
    ),
    (
        "kube_image_keeper_raft_apply_lag_entries",
        "Committed log entries that this cache node has not applied yet",
    ),
    (
        "kube_image_keeper_raft_committed_index",
        "Index of the last committed log entry, which a quorum has stored",
    ),
    (
        "kube_image_keeper_raft_has_quorum",
        "1 if this cache node is connected to a quorum, so that new images can be recorded",
    ),
    ("kube_image_keeper_raft_is_leader", "1 if this cache node is the leader"),
    (
        "kube_image_keeper_raft_log_sync_seconds",
        "Time of one sync of the log to disk",
    ),
    (
        "kube_image_keeper_raft_state_differs",
        "1 if the state of this cache node differs from that of the quorum",
    ),
    ("kube_image_keeper_raft_term", "Current term: grows with each election"),
    ("kube_image_keeper_raft_voters", "Cache nodes that vote in elections"),
    (
        "kube_image_keeper_webhook_images_total",
        "Images of pods by what the webhook did with them, and why",
    ),
    (
        "kube_image_keeper_webhook_loops_total",
        "Times that an owner kept replacing a rewritten pod, so that the webhook stopped rewriting its pods",
    ),
    (
        "kube_image_keeper_webhook_policy_loads_total",
        "Policies that were loaded or are invalid (refused)",
    ),
    ("kube_image_keeper_webhook_proxies_ready", "Proxies that are ready"),
    (
        "kube_image_keeper_webhook_review_seconds",
        "Time of one review of a pod",
    ),
    ("kube_image_keeper_webhook_reviews_total", "Reviews of pods by outcome"),
    (
        "kube_image_keeper_webhook_tier_requests_total",
        "Requests to the cache nodes by outcome",
    ),
    (
        "kube_image_keeper_webhook_tier_seconds",
        "Time of one request to the cache nodes",
    ),
];
