//! The object store in `kuik status`. Its problems are shown with the nodes that have them.

use std::time::Duration;

use proto::object_store::{Home, ObjectStoreStatus};
use proto::report::NodeStatus;

use crate::text::{age, size};

/// Merges the reports of all nodes. Pure.
pub(super) fn merge(statuses: &[&NodeStatus]) -> Option<ObjectStoreStatus> {
    let reports = || statuses.iter().filter_map(|status| status.object_store.as_ref());
    let with_object_store = statuses.iter().filter(|status| status.object_store.is_some());
    let newest = with_object_store.max_by_key(|status| (status.epoch, status.applied_index))?;
    Some(ObjectStoreStatus {
        url: reports().find_map(|report| report.url.clone()),
        waiting: reports().map(|report| report.waiting).max().unwrap_or(0),
        saved_ms_ago: reports().filter_map(|report| report.saved_ms_ago).min(),
        problem: reports().find_map(|report| report.problem.clone()),
        ..newest.object_store.clone()?
    })
}

/// Describes the object store in one line.
pub fn text(report: &ObjectStoreStatus) -> String {
    let url = report.url.as_deref().unwrap_or("not configured");
    let blobs = if report.objects.count == 1 { "blob" } else { "blobs" };
    let stored = format!("{} {blobs}, {}", report.objects.count, size(report.objects.bytes));
    let mut parts = vec![match report.home {
        Home::Nodes if report.objects.count == 0 && report.has_loose_objects => {
            "all blobs are back on the nodes; their objects are still to be deleted".to_owned()
        }
        Home::Nodes if report.objects.count == 0 && report.problem.is_none() => {
            return format!(
                "{url}: has no blobs of this cluster, but may have another's; kuik blobs move --to store starts to use it"
            );
        }
        Home::Nodes if report.objects.count == 0 => "has no blobs".to_owned(),
        Home::Nodes => format!("{stored} left to move back to the nodes"),
        Home::Store if report.bootstrap > 0 => {
            format!(
                "{stored}; {} of them also stay on the disks, because the cluster needs them to reach the store",
                report.bootstrap
            )
        }
        Home::Store => stored,
        Home::Both => format!("{stored}, also on the nodes"),
    }];
    parts.extend((report.waiting > 0).then(|| format!("{} to upload", report.waiting)));
    let saved = report.saved_ms_ago.map(Duration::from_millis);
    parts.extend(saved.map(|ago| format!("state saved {} ago", age(ago))));
    parts.extend(
        report
            .problem
            .as_ref()
            .map(|problem| format!("{}, see below", problem.kind)),
    );
    format!("{url}: {}", parts.join("; "))
}

#[cfg(test)]
mod tests {
    use proto::report::BlobCount;
    use testkit::node_status;

    use super::*;

    fn shown(home: Home, counts: [u64; 2], waiting: [u64; 2]) -> String {
        let statuses = [0, 1].map(|node| NodeStatus {
            applied_index: node as u64,
            object_store: Some(ObjectStoreStatus {
                url: Some("s3://images".to_owned()),
                home,
                objects: BlobCount {
                    count: counts[node],
                    bytes: 0,
                },
                bootstrap: 0,
                has_loose_objects: false,
                waiting: waiting[node],
                saved_ms_ago: None,
                problem: None,
            }),
            ..node_status(0)
        });
        text(&merge(&statuses.each_ref()).unwrap())
    }

    #[test]
    fn progress_of_a_move_is_that_of_the_newest_state() {
        assert_eq!(
            shown(Home::Store, [1, 2], [7, 3]),
            "s3://images: 2 blobs, 0 B; 7 to upload"
        );
        assert!(shown(Home::Nodes, [2, 1], [0, 0]).contains("1 blob, 0 B left to move back"));
        assert!(shown(Home::Nodes, [0, 0], [0, 0]).contains("kuik blobs move --to store"));
        assert_eq!(merge(&[&node_status(0)]), None);
    }
}
