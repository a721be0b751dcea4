//! The event of a waiting pod, against a real API server and with the chart's permissions.

use k8s_openapi::api::core::v1::{Event, Pod};
use kube::api::ListParams;
use proto::progress::{ProxyState, RunningPull};
use serde_json::json;

use crate::kubernetes::support::TestCluster;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn waiting_pod_has_one_event_whose_message_changes() {
    let mut cluster = TestCluster::new("progress").await;
    let spec = json!({"nodeName": "node", "containers": [{"name": "app", "image": "a.test/app:1"}]});
    cluster
        .create_in::<Pod>(json!({"metadata": {"name": "p"}, "spec": spec}))
        .await;
    cluster.start("one");
    for mebibytes in [1, 2] {
        let (mut proxy, mut pull) = (ProxyState::default(), RunningPull::default());
        (pull.image, pull.bytes_done, pull.running_ms) = ("a.test/app:1".to_owned(), mebibytes << 20, 10_000);
        proxy.running.push(pull);
        cluster.cache_node.set_state_of_proxies(move |_| Some(proxy.clone()));
        let start = format!("a.test/app:1: {mebibytes}.0 MiB");
        let is_current = |event: &Event| event.message.as_ref().is_some_and(|text| text.starts_with(&start));
        let of_pod = ListParams::default().fields("involvedObject.name=p");
        let listed = async || {
            let events = cluster.inside::<Event>().list(&of_pod).await.unwrap().items;
            events.iter().any(is_current).then_some(events)
        };
        assert_eq!(cluster.until("the event has the progress", listed).await.len(), 1);
    }
    cluster.end().await;
}
