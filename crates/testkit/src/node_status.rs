//! The status report of a cache node, for tests of the code that reads it.

use proto::report::{BlobCount, CopyCount, DiskSpace, NodeStatus, Role};

/// Returns the report of a healthy node: node id `ordinal + 1`, node 1 is the leader, three voters.
pub fn node_status(ordinal: u32) -> NodeStatus {
    let node_id = u64::from(ordinal) + 1;
    NodeStatus {
        node_id: Some(node_id),
        ordinal,
        cluster_id: Some("c1".to_owned()),
        epoch: Some(1),
        role: if node_id == 1 { Role::Leader } else { Role::Follower },
        leader: Some(1),
        term: 4,
        last_log_index: 90,
        applied_index: 90,
        voters: vec![1, 2, 3],
        learners: Vec::new(),
        blobs: BlobCount { count: 4, bytes: 4000 },
        copies: CopyCount {
            expected: 4,
            missing: 0,
            missing_bytes: 0,
        },
        copies_per_blob: Some(3),
        extra_copies: None,
        is_counting: false,
        desired_images: 7,
        fills: Vec::new(),
        load: None,
        version: None,
        disk: DiskSpace {
            free_bytes: 1 << 30,
            total_bytes: 1 << 32,
        },
        failure_tolerance: Some(1),
        degraded: Vec::new(),
        sources: Vec::new(),
        answered: Vec::new(),
        warnings: Vec::new(),
        lost_volumes: Vec::new(),
        scrub: None,
        shortage: None,
        kept_removed_images: None,
        irreplaceable: None,
        object_store: None,
        parent: None,
        workers: Vec::new(),
    }
}
