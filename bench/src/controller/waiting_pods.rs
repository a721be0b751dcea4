//! Adds pods that wait for their images, while the proxies of their nodes report slow pulls.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use proto::progress::{ProxyState, RunningPull};

use super::Size;
use super::api_server::ApiServer;
use super::cache_node::CacheNode;
use super::objects::{Pod, Stage};
use super::store::Selection;

/// The first number of these pods, far above those of the other pods.
const FIRST: u32 = 1 << 30;

/// Runs `measurement` while the pods wait.
pub(super) async fn during<T>(
    size: Size,
    server: &ApiServer,
    cache_node: &CacheNode,
    measurement: impl Future<Output = Result<T>>,
) -> Result<T> {
    let pod = |number| Pod {
        deployment: size.deployment(number % size.n_deployments()),
        number: FIRST + number,
        node: number % size.nodes,
        stage: Stage::Creating,
    };
    let (pods, collection) = (
        Vec::from_iter((0..size.waiting_pods).map(pod)),
        server.collection("pods"),
    );
    let mut proxies = BTreeMap::<String, ProxyState>::new();
    for pod in &pods {
        let mut pull = RunningPull::default();
        (pull.node, pull.image, pull.running_ms) = (pod.node_name(), pod.deployment.image(), 60_000);
        (pull.bytes_done, pull.bytes_total) = (1 << 28, Some(1 << 30));
        proxies.entry(pod.node_name()).or_default().running.push(pull);
        collection.put(pod.key(), *pod);
    }
    cache_node
        .fake
        .set_state_of_proxies(move |node| proxies.get(node).cloned());
    let measured = measurement.await?;
    pods.iter().for_each(|pod| drop(collection.delete(&pod.key())));
    let events = server
        .collection("events")
        .list("", None, usize::MAX, Selection::All)
        .items;
    let n_events = events.iter().filter(|event| event.contains("PullProgress")).count();
    eprintln!("{n_events} waiting pods have got an event");
    ensure!(
        n_events > 0 || pods.is_empty(),
        "no waiting pod has got an event: measure for more seconds"
    );
    Ok(measured)
}
