//! Public repositories that name the digests of a private image: knowing a digest gives no access, and an image that
//! really has the same layers is cached all the same.

use std::time::Duration;

use futures::TryStreamExt;
use futures::future::join_all;
use http::Method;
use node_client::{NodeCall, NodeClient};
use oci::{Digest, ManifestReference, Repository};
use proto::access::{FACTS_PATH, Role, TierFacts};
use proto::node_http::{Hops, Source};
use proto::v1 as pb;
use proto::v1::GrantOutcome;
use proto::v1::control_client::ControlClient;
use testkit::{FakeRegistry, Fault, FaultHandle, Image, ImageBuilder, On, Stage, eventually, image};
use tonic::transport::Channel;
use upstream::{BlobPart, UpstreamError};

use crate::support::private::{Cluster, REPOSITORY, grant, place, private_source};
use crate::support::{SOON, get};

const PUBLIC_HOST: &str = "public.example";
const NODES: usize = 3;
const CALL: NodeCall = NodeCall {
    hop: Hops::Proxy,
    cache_index: None,
};

/// A cluster with a private and a public source. Only the Kubernetes node `insider` runs a pod with the private image.
struct World {
    cluster: Cluster,
    controller: ControlClient<Channel>,
    private: FakeRegistry,
    public: FakeRegistry,
    insider: NodeClient,
    outsider: NodeClient,
}

/// The same `seed` gives the same digests in every repository.
fn with_layer(repository: &str, seed: u64) -> ImageBuilder {
    let builder = image(repository).tag(&format!("v{seed}"));
    builder.random_layer(200_000, 100 + seed).index()
}

fn public(name: &str) -> Repository {
    format!("{PUBLIC_HOST}/{name}").parse().unwrap()
}

impl World {
    async fn start() -> Self {
        let (private, public) = (private_source().await, FakeRegistry::start().await);
        let settings = format!(r#"upstream.hosts."{PUBLIC_HOST}" = {{ url = "{}" }}"#, public.url());
        let cluster = Cluster::with_settings(NODES, &private, &settings).await;
        let mut controller = cluster.control(0, Role::Controller).await;
        assert_eq!(grant(&mut controller).await.unwrap(), GrantOutcome::Granted);
        place(&mut controller, "insider").await;
        Self {
            insider: cluster.proxy("insider"),
            outsider: cluster.proxy("outsider"),
            cluster,
            controller,
            private,
            public,
        }
    }

    /// Pushes a private image and three public ones that name its content without having it: an index, a manifest, and a
    /// manifest at a source that confirms every blob in a `HEAD` request.
    fn push_with_decoys(&self, seed: u64) -> Image {
        let secret = with_layer("team/secret", seed).build();
        self.private.push(&secret);
        let index = with_layer("pub/index", seed).build();
        self.public.push(&index.without(|digest| digest != secret.root()));
        // With the private manifest itself, they would make that public.
        let decoy = |name| {
            image(name)
                .tag(&format!("v{seed}"))
                .random_layer(200_000, 100 + seed)
                .layer("own")
                .build()
        };
        let is_private = |digest: &Digest| secret.blobs().contains_key(digest);
        self.public.push(&decoy("pub/manifest").without(is_private));
        self.public.push(&decoy("pub/head"));
        let downloads = On::blobs().method(Method::GET).repository("pub/head");
        self.public.fault(downloads, Fault::Status(404));
        secret
    }

    async fn manifest(
        &self,
        client: &NodeClient,
        node: usize,
        repository: &Repository,
        name: &str,
    ) -> Result<(), UpstreamError> {
        let (url, reference) = (self.cluster.url(node), name.parse::<ManifestReference>().unwrap());
        let manifest = client.manifest(&url, Method::GET, repository, &reference, &CALL);
        manifest.await.map(|_| ())
    }

    async fn blob(
        &self,
        client: &NodeClient,
        node: usize,
        (repository, digest): (&Repository, &Digest),
        part: BlobPart,
    ) -> Result<Vec<u8>, UpstreamError> {
        let url = self.cluster.url(node);
        let blob = client.get_blob(&url, repository, digest, part, &CALL).await?;
        Ok(blob.blob.stream.try_collect::<Vec<_>>().await?.concat())
    }

    async fn pull(
        &self,
        client: &NodeClient,
        node: usize,
        repository: &Repository,
        image: &Image,
    ) -> Result<(), UpstreamError> {
        self.manifest(client, node, repository, image.tag().as_str()).await?;
        let child = image.child("linux/amd64");
        self.manifest(client, node, repository, child.as_str()).await?;
        for (digest, bytes) in image.blobs() {
            assert_eq!(self.blob(client, node, (repository, digest), 0.into()).await?, *bytes);
        }
        Ok(())
    }

    async fn pull_private(&self, node: usize, image: &Image) -> Result<(), UpstreamError> {
        self.pull(&self.insider, node, &REPOSITORY.parse().unwrap(), image)
            .await
    }

    /// Requests the content of `secret` through all decoys. Returns the requests that the cache has answered.
    async fn leaks(&self, node: usize, secret: &Image) -> Vec<String> {
        let (client, (layer, _)) = (&self.outsider, secret.largest_blob());
        let mut leaks = Vec::new();
        for name in ["pub/index", "pub/manifest", "pub/head"] {
            let repository = &public(name);
            self.manifest(client, node, repository, secret.tag().as_str())
                .await
                .ok();
            let child = secret.child("linux/amd64").as_str();
            let has_child = self.manifest(client, node, repository, child).await.is_ok();
            let url = self.cluster.url(node);
            let head = client.head_blob(&url, repository, layer, &CALL).await;
            let has_size = head.is_ok_and(|(_, notes)| notes.source != Some(Source::Upstream));
            let range = BlobPart {
                start: 10,
                end: Some(20),
            };
            let answered = [
                ("child", has_child),
                ("size", has_size),
                (
                    "layer",
                    self.blob(client, node, (repository, layer), 0.into()).await.is_ok(),
                ),
                (
                    "range",
                    self.blob(client, node, (repository, layer), range).await.is_ok(),
                ),
            ];
            let answered = answered.into_iter().filter(|(_, is_answered)| *is_answered);
            leaks.extend(answered.map(|(what, _)| format!("{what} through {name} at node {node}")));
        }
        leaks
    }

    /// Whether every node reports the tag of a public repository as complete.
    async fn is_complete(&self, name: &str) -> bool {
        for node in &self.cluster.nodes {
            let report: serde_json::Value = serde_json::from_str(body(&get(&node.admin, "/images").await)).unwrap();
            let is_it = |image: &serde_json::Value| {
                image["repository"] == public(name).to_string() && image["complete"] == true
            };
            if !report["images"].as_array().unwrap().iter().any(is_it) {
                return false;
            }
        }
        true
    }

    async fn completes(&self, name: &str) {
        let is_complete = || async { self.is_complete(name).await.then_some(()) };
        eventually(SOON, "the image is complete", is_complete).await;
    }

    /// Returns the private repositories that a cache node says this client may pull.
    async fn allowed(&self, client: &NodeClient, node: usize) -> Option<Vec<String>> {
        let facts = client
            .get_document(&self.cluster.url(node), FACTS_PATH, 65_536, SOON)
            .await;
        serde_json::from_slice::<TierFacts>(&facts.unwrap())
            .unwrap()
            .private_repositories
    }

    fn n_downloads(&self, name: &str, digest: &Digest) -> usize {
        self.public
            .count(&On::blob(digest).method(Method::GET).repository(name))
    }
}

fn body(response: &str) -> &str {
    response.split_once("\r\n\r\n").map_or(response, |(_, body)| body)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn public_image_that_names_private_digests_gets_nothing() {
    let world = World::start().await;
    let secret = world.push_with_decoys(1);
    world.pull_private(0, &secret).await.unwrap();
    // The second round finds the decoys recorded.
    for node in (0..NODES).chain(0..NODES) {
        assert_eq!(world.leaks(node, &secret).await, [""; 0]);
    }
    for name in ["pub/index", "pub/manifest", "pub/head"] {
        assert!(!world.is_complete(name).await, "{name}");
    }
    let explained = get(
        &world.cluster.nodes[0].admin,
        &format!("/explain?image={PUBLIC_HOST}/pub/index:v1"),
    )
    .await;
    assert!(explained.contains(secret.root().as_str()), "{explained}");
    assert!(!explained.contains(secret.largest_blob().0.as_str()), "{explained}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn download_of_a_private_layer_is_not_shared_and_a_hanging_decoy_does_not_delay_it() {
    let world = World::start().await;
    let secret = world.push_with_decoys(1);
    let (layer, _) = secret.largest_blob();
    world.public.push(&with_layer("pub/hangs", 1).build());
    let hanging = On::blob(layer).repository("pub/hangs");
    world.public.fault(hanging.clone(), Fault::Hang(Stage::Headers));
    let halfway = Fault::Hang(Stage::Body { after_bytes: 100_000 });
    let halfway = world.private.fault(On::blob(layer), halfway);
    let repository = public("pub/hangs");
    let decoy = world.blob(&world.outsider, 0, (&repository, layer), 0.into());
    let meanwhile = async {
        let is_hanging = || async { (world.public.count(&hanging) > 0).then_some(()) };
        eventually(SOON, "the decoy's download hangs", is_hanging).await;
        let (pulled, ()) = tokio::join!(world.pull_private(0, &secret), async {
            let has_begun = || async { (world.private.bytes_sent(layer) > 0).then_some(()) };
            eventually(SOON, "the private download has begun", has_begun).await;
            for node in 0..NODES {
                assert_eq!(world.leaks(node, &secret).await, [""; 0]);
            }
            halfway.lift();
        });
        pulled.unwrap();
        tokio::time::sleep(Duration::from_millis(200)).await;
    };
    tokio::select! {
        got = decoy => panic!("the decoy's request has ended: {:?}", got.map(|bytes| bytes.len())),
        () = meanwhile => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn public_copy_of_a_private_image_is_downloaded_once_more_and_survives_an_outage() {
    let mut world = World::start().await;
    let secret = world.push_with_decoys(1);
    let (layer, _) = secret.largest_blob();
    world.pull_private(0, &secret).await.unwrap();

    // A runtime that has the layers already requests only the manifests.
    for name in ["pub/copy", "pub/next"] {
        world.public.push(&with_layer(name, 1).build());
        for reference in ["v1", secret.child("linux/amd64").as_str()] {
            world
                .manifest(&world.outsider, 1, &public(name), reference)
                .await
                .unwrap();
        }
        world.completes(name).await;
    }
    assert_eq!(world.n_downloads("pub/copy", layer), 1);
    assert_eq!(world.n_downloads("pub/next", layer), 0, "the layer is public by then");

    world.public.stop().await;
    world.private.stop().await;
    for (node, name) in (0..NODES).zip(["pub/copy", "pub/next", "pub/copy"]) {
        world.pull(&world.outsider, node, &public(name), &secret).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn sixty_four_clients_cause_one_download_of_a_layer_that_is_private_or_not_cached() {
    let world = World::start().await;
    let secret = world.push_with_decoys(1);
    world.pull_private(0, &secret).await.unwrap();
    for seed in [1, 2] {
        let (copy, repository) = (with_layer("pub/copy", seed).build(), public("pub/copy"));
        world.public.push(&copy);
        let pulls = (0..64).map(|client| world.pull(&world.outsider, client % NODES, &repository, &copy));
        join_all(pulls).await.into_iter().for_each(Result::unwrap);
        assert_eq!(world.n_downloads("pub/copy", copy.largest_blob().0), 1, "image {seed}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn cache_node_that_joins_serves_no_private_image_before_it_knows_the_state() {
    let mut world = World::start().await;
    let (secret, repository) = (world.push_with_decoys(1), REPOSITORY.parse().unwrap());
    world.pull_private(0, &secret).await.unwrap();
    let readiness = world.cluster.start_another_node(&world.private).await;
    // A client without the name of a node is refused at once.
    let client = world.cluster.client(Role::Proxy, None);
    let requests = async {
        loop {
            let child = secret.child("linux/amd64").as_str();
            assert!(world.manifest(&client, NODES, &repository, child).await.is_err());
            assert!(world.manifest(&client, NODES, &repository, "v1").await.is_err());
        }
    };
    tokio::select! {
        ready = tokio::time::timeout(SOON * 3, readiness.ready()) => ready.expect("the node is ready"),
        () = requests => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn proxy_learns_which_private_repositories_its_node_may_pull() {
    let world = World::start().await;
    let allowed = async |client: &NodeClient| world.allowed(client, 0).await;
    assert_eq!(allowed(&world.insider).await, Some(vec![REPOSITORY.to_owned()]));
    assert_eq!(allowed(&world.outsider).await, Some(Vec::new()));
    assert_eq!(
        allowed(&world.cluster.client(Role::Webhook, Some("insider"))).await,
        None
    );
}

/// The state of a random sequence of events.
struct Story {
    world: World,
    secrets: Vec<Image>,
    /// For each secret, whether its owner has pushed it to a public repository.
    is_published: Vec<bool>,
    /// The Kubernetes node that runs the private pod now, and the nodes that did before.
    workers: Vec<String>,
    /// The cache nodes that run.
    n_up: usize,
    outage: Option<FaultHandle>,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    PrivatePull,
    PublicCopy,
    Grant,
    Revocation,
    PodMoves,
    SourceFailsOrReturns,
    CacheNodeCrashes,
}

impl Story {
    async fn play(&mut self, event: Event, number: usize, node: usize) {
        let (world, secret) = (&mut self.world, &self.secrets[number]);
        match event {
            // The pull may fail, as after a revocation. The decoys that run beside it meet its downloads.
            Event::PrivatePull => {
                let (_, leaks) = tokio::join!(world.pull_private(node, secret), world.leaks(node, secret));
                assert!(self.is_published[number] || leaks.is_empty(), "{leaks:?}");
            }
            Event::PublicCopy => {
                let copy = with_layer("pub/copy", number as u64).build();
                world.public.push(&copy);
                self.is_published[number] = true;
                world
                    .pull(&world.outsider, node, &public("pub/copy"), &copy)
                    .await
                    .unwrap();
            }
            // Both fail while there is no leader.
            Event::Grant => drop(grant(&mut world.controller).await),
            Event::Revocation => {
                let request = pb::RevokeRequest {
                    namespace: "team".into(),
                    ..pb::RevokeRequest::default()
                };
                world.controller.revoke(request).await.ok();
            }
            Event::PodMoves => {
                let worker = format!("worker-{}", self.workers.len());
                place(&mut world.controller, &worker).await;
                world.insider = world.cluster.proxy(&worker);
                self.workers.push(worker);
                self.assert_only_the_last_worker_has_access().await;
            }
            Event::SourceFailsOrReturns => match self.outage.take() {
                None => self.outage = Some(world.private.fault(On::everything(), Fault::Status(403))),
                Some(fault) => fault.lift(),
            },
            Event::CacheNodeCrashes => {
                self.n_up = NODES - 1;
                world.cluster.nodes[self.n_up].shutdown.abort();
            }
        }
    }

    /// Requests all private content by its own name, all at once: a cache node waits three seconds before it refuses.
    async fn assert_only_the_last_worker_has_access(&self) {
        let (world, repository) = (&self.world, &REPOSITORY.parse().unwrap());
        let (last, earlier) = self.workers.split_last().unwrap();
        for node in 0..self.n_up {
            let knows = || async { (!world.allowed(&world.cluster.proxy(last), node).await?.is_empty()).then_some(()) };
            eventually(SOON, "the cache node knows where the pod runs", knows).await;
        }
        let others = earlier.iter().map(String::as_str).chain(["outsider"]);
        let clients: Vec<NodeClient> = others.map(|worker| world.cluster.proxy(worker)).collect();
        let targets = || (0..self.n_up).cycle().zip(&self.secrets);
        let requests = clients.iter().flat_map(|client| {
            targets().map(move |(node, secret)| async move {
                let (manifest, layer) = tokio::join!(
                    world.manifest(client, node, repository, secret.tag().as_str()),
                    world.blob(client, node, (repository, secret.largest_blob().0), 0.into())
                );
                assert!(manifest.is_err() && layer.is_err(), "{} at node {node}", secret.tag());
            })
        });
        join_all(requests).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_sequence_of_pulls_decoys_grants_and_outages_gives_a_node_a_private_byte_without_access() {
    daemon::patience::set(false);
    let seed = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    eprintln!("PROPTEST_RNG_SEED={seed}");
    let (mut random, world) = (fastrand::Rng::with_seed(seed), World::start().await);
    let secrets: Vec<Image> = (0..6).map(|number| world.push_with_decoys(number)).collect();
    world.pull_private(0, &secrets[0]).await.unwrap();
    let counts = [
        (Event::PrivatePull, 16),
        (Event::PublicCopy, 2),
        (Event::Grant, 4),
        (Event::Revocation, 2),
        (Event::PodMoves, 2),
        (Event::SourceFailsOrReturns, 4),
        (Event::CacheNodeCrashes, 1),
    ];
    let mut events: Vec<Event> = counts
        .into_iter()
        .flat_map(|(event, count)| vec![event; count])
        .collect();
    random.shuffle(&mut events);
    let mut story = Story {
        world,
        is_published: vec![false; secrets.len()],
        secrets,
        workers: vec!["insider".to_owned()],
        n_up: NODES,
        outage: None,
    };
    for event in events {
        let (number, node) = (random.usize(..story.secrets.len()), random.usize(..story.n_up));
        eprintln!("{event:?}, image {number}, cache node {node}");
        story.play(event, number, node).await;
        let (number, node) = (random.usize(..story.secrets.len()), random.usize(..story.n_up));
        let leaks = story.world.leaks(node, &story.secrets[number]).await;
        assert!(story.is_published[number] || leaks.is_empty(), "{leaks:?}");
    }
}
