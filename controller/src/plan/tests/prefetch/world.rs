//! A controller with an API server and kubelets that a test operates. Each operation ends once no action is left.

use serde_json::{Value, json};

use super::super::*;
use crate::crd::{Prefetch, PrefetchStatus};
use crate::kubernetes::node::NodeFacts;
use crate::kubernetes::pod::Waiting;
use crate::kubernetes::prefetch_pod::{PrefetchPod, PullPolicy, Task, manifest};
use crate::kubernetes::workload;
use crate::node_disk::NodeDisk;
use crate::plan::action::PrefetchAction;

pub(super) const A: &str = "a.test/a:1";
pub(super) const B: &str = "a.test/b:1";
pub(super) const C: &str = "a.test/c:1";

pub(super) fn digest(digit: char) -> String {
    format!("sha256:{}", digit.to_string().repeat(64))
}

#[derive(Default)]
struct Objects {
    prefetches: BTreeMap<String, Prefetch>,
    nodes: BTreeMap<String, Value>,
    /// Prefetch pods by their nodes.
    pods: BTreeMap<String, Value>,
    images: BTreeMap<String, ImageState>,
}

pub(super) struct World {
    pub(super) state: State,
    objects: Objects,
    pub(super) now: Timestamp,
    pub(super) nodes_at_once: usize,
    /// Whether the controller acts only in [`World::plan_once`].
    pub(super) is_stepped: bool,
    /// The used part of each node's 100 GiB. An image needs 4 GiB.
    pub(super) used_gibibytes: u64,
    /// The API server's answer to new pods.
    pub(super) refusal: Option<&'static str>,
    /// The pull policy of new workloads.
    pub(super) pull_policy: &'static str,
    pub(super) n_pods_created: usize,
    /// The reasons of all events, and the Prefetches of all refreshes.
    pub(super) events: Vec<&'static str>,
    pub(super) refreshes: Vec<String>,
}

impl World {
    /// Returns a cluster with the nodes `n0`, `n1` and so on in the pool `gpu`, and with three cached images.
    pub(super) fn new(n_nodes: usize) -> Self {
        let mut world = Self {
            state: State::new(7439),
            objects: Objects::default(),
            now: now(),
            nodes_at_once: 20,
            is_stepped: false,
            used_gibibytes: 10,
            refusal: None,
            pull_policy: "IfNotPresent",
            n_pods_created: 0,
            events: Vec::new(),
            refreshes: Vec::new(),
        };
        world.restart(true);
        (0..n_nodes).for_each(|number| world.add_node(&format!("n{number}")));
        [A, B, C].into_iter().for_each(|image| world.cache(image, |_| {}));
        world
    }

    /// Starts a new controller, which lists all objects.
    pub(super) fn restart(&mut self, is_enabled: bool) {
        self.list_objects(is_enabled);
        self.send_images();
    }

    pub(super) fn restart_without_cache(&mut self) {
        self.list_objects(true);
        self.state.image_states = crate::state::ImageStates::default();
        self.state.apply(Change::CacheUnreachable);
        self.settle();
    }

    fn list_objects(&mut self, is_enabled: bool) {
        self.state = Cluster::new().0;
        self.state.prefetches.is_enabled = is_enabled;
        for (name, object) in &self.objects.prefetches {
            self.state
                .apply(Change::Prefetch(WatchEvent::Listed(name.clone(), object.clone())));
        }
        self.state.apply(Change::Prefetch(WatchEvent::ListEnds));
        if is_enabled {
            for node in self.objects.nodes.clone().into_keys() {
                self.send_proxy(&node, Some(true));
                self.send_node(&node);
            }
            self.objects
                .pods
                .clone()
                .into_keys()
                .for_each(|node| self.send_pod(&node));
            self.state.apply(Change::NodeFacts(WatchEvent::ListEnds));
            self.state.apply(Change::PrefetchPod(WatchEvent::ListEnds));
        }
    }

    pub(super) fn apply(&mut self, name: &str, spec: Value) {
        let new = || Prefetch::new(name, crate::crd::PrefetchSpec::default());
        let object = self.objects.prefetches.entry(name.to_owned()).or_insert_with(new);
        object.spec = serde_json::from_value(spec).unwrap();
        object.metadata.creation_timestamp.get_or_insert(Time(self.now));
        *object.metadata.generation.get_or_insert(0) += 1;
        self.state
            .apply(Change::Prefetch(WatchEvent::Changed(name.to_owned(), object.clone())));
        self.settle();
    }

    pub(super) fn delete(&mut self, name: &str) {
        self.objects.prefetches.remove(name);
        self.state.apply(Change::Prefetch(WatchEvent::Deleted(name.to_owned())));
        self.settle();
    }

    /// Sets the state of an image in the cache to a changed form of a complete image.
    pub(super) fn cache(&mut self, image: &str, change: impl FnOnce(&mut ImageState)) {
        let mut state = ImageState {
            reference: image.to_owned(),
            digest: digest('1'),
            source_digest: digest('1'),
            size_bytes: 1 << 30,
            checked_at_ms: u64::MAX,
            ..image_state(ImagePhase::Ready)
        };
        change(&mut state);
        self.objects.images.insert(image.to_owned(), state);
        self.send_images();
    }

    pub(super) fn add_node(&mut self, name: &str) {
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}], "images": [{"names": ["pause:1"]}]});
        let metadata = json!({"name": name, "uid": name, "labels": {"pool": "gpu", "name": name}});
        self.objects
            .nodes
            .insert(name.to_owned(), json!({"metadata": metadata, "status": status}));
        self.send_node(name);
        self.set_proxy(name, Some(true));
    }

    pub(super) fn change_node(&mut self, name: &str, change: impl FnOnce(&mut Value)) {
        change(self.objects.nodes.get_mut(name).unwrap());
        self.send_node(name);
        self.settle();
    }

    /// Lets a node's status list these images, and a number of others.
    pub(super) fn list_images(&mut self, node: &str, images: &[&str], n_others: usize) {
        let names = |image: &&str| {
            let name = format!("localhost:7439/{image}");
            json!({"names": [name.replace(":1", &format!("@{}", digest('1'))), name]})
        };
        let others = std::iter::repeat_n(json!({"names": ["other:1"]}), n_others);
        let all: Vec<Value> = images.iter().map(names).chain(others).collect();
        self.change_node(node, |node| node["status"]["images"] = json!(all));
    }

    /// Gives a node a proxy that is ready or not, or none.
    pub(super) fn set_proxy(&mut self, node: &str, is_ready: Option<bool>) {
        self.send_proxy(node, is_ready);
        self.settle();
    }

    /// Adds a pod that waits for its images.
    pub(super) fn start_pod(&mut self, node: &str, images: &[&str]) {
        let waiting = |image: &&str| PodImage {
            waiting: Waiting::Creating,
            ..PodImage::new(ImageField::Container, "c", (*image).to_owned(), false)
        };
        let pod = PodFacts {
            node: node.into(),
            images: images.iter().map(waiting).collect(),
            ..PodFacts::default()
        };
        self.state.apply(Change::Pod(WatchEvent::Changed(
            PodKey::new("n", &format!("{node}-{}", self.now.duration_since(now()).as_secs())),
            pod,
        )));
        self.settle();
    }

    /// Adds a Deployment, named `namespace/name`, with the label `tier`.
    pub(super) fn add_workload(&mut self, name: &str, tier: &str, images: &[&str]) {
        let (namespace, name) = name.split_once('/').unwrap();
        let containers: Vec<Value> = images
            .iter()
            .map(|image| json!({"image": image, "imagePullPolicy": self.pull_policy}))
            .collect();
        let metadata = json!({"namespace": namespace, "name": name, "labels": {"tier": tier}});
        let object = json!({"metadata": metadata, "spec": {"template": {"spec": {"containers": containers}}}});
        let (key, template) = workload::reduce(WorkloadKind::Deployment, serde_json::from_value(object).unwrap(), 7439);
        self.state
            .apply(Change::Workload(key.kind, WatchEvent::Changed(key, template.unwrap())));
        self.settle();
    }

    pub(super) fn wait(&mut self, seconds: i64) {
        self.now += seconds.seconds();
        self.settle();
    }

    /// Lets the kubelet of a node get the next image of its prefetch pod, after the check of the disk.
    pub(super) fn pull_next(&mut self, node: &str) {
        self.end_next(node, |digest| json!({"imageID": format!("localhost:7439/a@{digest}")}));
    }

    pub(super) fn fail_next(&mut self, node: &str, reason: &str, message: &str) {
        self.end_next(
            node,
            |_| json!({"state": {"waiting": {"reason": reason, "message": message}}}),
        );
    }

    pub(super) fn pull_all(&mut self) {
        while let Some(node) = self.objects.pods.keys().next().cloned() {
            self.pull_next(&node);
        }
    }

    pub(super) fn change_pod(&mut self, node: &str, change: impl FnOnce(&mut Value)) {
        change(self.objects.pods.get_mut(node).unwrap());
        self.send_pod(node);
        self.settle();
    }

    pub(super) fn pod_on(&self, node: &str) -> &Value {
        &self.objects.pods[node]
    }

    pub(super) fn policy_on(&self, node: &str) -> PullPolicy {
        self.facts_on(node).task.pull_policy
    }

    /// Returns the prefetch pods, such as `n0: a b; n1: a`.
    pub(super) fn pods(&self) -> String {
        let names = |node| {
            self.facts_on(node)
                .task
                .steps
                .iter()
                .map(|step| short(&step.name))
                .collect::<Vec<_>>()
        };
        let pods = self
            .objects
            .pods
            .keys()
            .map(|node| format!("{node}: {}", names(node).join(" ")));
        pods.collect::<Vec<_>>().join("; ")
    }

    /// Returns the status once it is due.
    pub(super) fn status(&mut self, name: &str) -> PrefetchStatus {
        self.state.prefetches.status_written_at.clear();
        self.settle();
        self.objects.prefetches[name].status.clone().unwrap()
    }

    /// Returns the phase, the ready nodes and the reason.
    pub(super) fn summary(&mut self, name: &str) -> String {
        let status = self.status(name);
        let ready = status.ready.unwrap_or_else(|| "-".to_owned());
        format!("{} {ready} {}", status.phase.unwrap(), status.conditions[0].reason)
    }

    /// Returns image, node and reason for each entry of `missing`.
    pub(super) fn missing(&mut self, name: &str) -> Vec<String> {
        let status = self.status(name);
        let all = status
            .images
            .iter()
            .flat_map(|image| image.missing.iter().map(move |missing| (image, missing)));
        all.map(|(image, missing)| format!("{} {} {}", short(&image.image), missing.node, missing.reason))
            .collect()
    }

    pub(super) fn node_access(&self) -> String {
        let actions = plan_all(&self.state, &policy(), self.now).actions.into_iter();
        let mut placements = actions.filter_map(|action| match action {
            Action::SetNodeAccess(request) => request.placements.into_iter().next(),
            _ => None,
        });
        placements.next().map_or_else(String::new, |one| {
            format!("{}: {}", one.node, one.repositories.join(" "))
        })
    }

    fn end_next(&mut self, node: &str, status: impl FnOnce(&str) -> Value) {
        let facts = self.facts_on(node);
        let disk = NodeDisk {
            used_bytes: self.used_gibibytes << 30,
            total_bytes: 100 << 30,
        };
        let fits = disk.fits(facts.task.bytes, facts.task.max_disk_percent);
        let prepared = json!({"exitCode": if fits { 0 } else { 3 }, "message": json!(disk).to_string()});
        let at = facts.task.steps.len() - facts.pending().count();
        let mut status = status(&facts.task.steps[at].digest);
        status["name"] = json!(format!("image-{at}"));
        self.change_pod(node, |pod| {
            let statuses = &mut pod["status"]["initContainerStatuses"];
            if statuses.is_null() {
                *statuses = json!([{"name": "prepare", "state": {"terminated": prepared}}]);
            }
            statuses.as_array_mut().unwrap().extend(fits.then_some(status));
        });
    }

    fn facts_on(&self, node: &str) -> PrefetchPod {
        PrefetchPod::of(&serde_json::from_value(self.pod_on(node).clone()).unwrap()).unwrap()
    }

    fn send_pod(&mut self, node: &str) {
        let pod = self.facts_on(node);
        self.state
            .apply(Change::PrefetchPod(WatchEvent::Changed(pod.name.clone(), pod)));
    }

    fn send_node(&mut self, name: &str) {
        let facts = NodeFacts::of(&serde_json::from_value(self.objects.nodes[name].clone()).unwrap());
        self.state
            .apply(Change::NodeFacts(WatchEvent::Changed(name.to_owned(), facts)));
    }

    fn send_proxy(&mut self, node: &str, is_ready: Option<bool>) {
        let proxy = PodFacts {
            node: node.into(),
            is_proxy: is_ready.is_some(),
            is_ready_proxy: is_ready == Some(true),
            ..PodFacts::default()
        };
        self.state
            .apply(Change::Pod(WatchEvent::Changed(PodKey::new("proxies", node), proxy)));
    }

    fn send_images(&mut self) {
        self.state.apply(Change::ImageStates(ImageChanges {
            changed: self.objects.images.values().cloned().collect(),
            synced: true,
            ..ImageChanges::default()
        }));
        self.settle();
    }

    fn settle(&mut self) {
        assert!(
            self.is_stepped || (0..20).any(|_| !self.plan_once()),
            "the actions never end"
        );
    }

    /// Executes one plan, and returns whether it had actions.
    pub(super) fn plan_once(&mut self) -> bool {
        self.state.observe_pods(self.now);
        self.state.prefetches.record_pods(self.now);
        self.state.observe_prefetches(&BTreeSet::new(), self.now);
        self.state.prefetches.record_pods(self.now);
        let mut actions = crate::plan::prefetch::plan(&self.state, self.nodes_at_once, self.now).actions;
        actions.extend(crate::plan::prefetch::deletions(&self.state));
        let has_actions = !actions.is_empty();
        for action in actions {
            let Action::Prefetch(action) = action else {
                unreachable!()
            };
            self.execute(action);
        }
        has_actions
    }

    fn execute(&mut self, action: PrefetchAction) {
        let name = match action {
            PrefetchAction::CreatePods(tasks) => return tasks.iter().for_each(|task| self.create_pod(task)),
            PrefetchAction::DeletePod { name, .. } => {
                self.objects.pods.retain(|_, pod| pod["metadata"]["name"] != name);
                self.state.apply(Change::PrefetchPod(WatchEvent::Deleted(name)));
                return;
            }
            PrefetchAction::Status {
                name, status, notices, ..
            } => {
                self.events.extend(notices.iter().map(|notice| notice.reason));
                let written = &mut self.objects.prefetches.get_mut(&name).unwrap().status;
                let last_refresh = written.take().and_then(|before| before.last_refresh);
                *written = Some(PrefetchStatus {
                    last_refresh,
                    ..*status
                });
                name
            }
            PrefetchAction::Refresh { name, .. } => {
                let written = &mut self.objects.prefetches.get_mut(&name).unwrap().status;
                written.get_or_insert_default().last_refresh = Some(Time(self.now));
                self.refreshes.push(name.clone());
                name
            }
        };
        let object = self.objects.prefetches[&name].clone();
        self.state
            .apply(Change::Prefetch(WatchEvent::Changed(name.clone(), object)));
        self.state.prefetches.status_written_at.insert(name, self.now);
    }

    fn create_pod(&mut self, task: &Task) {
        self.n_pods_created += 1;
        self.state
            .prefetches
            .record_refusal(&task.prefetch, self.refusal, self.now);
        if self.refusal.is_some() {
            return;
        }
        let metadata = json!({"namespace": "kuik", "labels": {"app.kubernetes.io/component": "prefetch"}});
        let pod = json!({"metadata": metadata, "spec": {"containers": [{"image": "kuik"}]}});
        let mut pod = manifest::build(
            &json!({"metadata": {"name": "f-prefetch", "uid": "u"}, "template": pod}),
            task,
        );
        pod["metadata"]["uid"] = json!(self.n_pods_created.to_string());
        assert_eq!(
            self.objects.pods.insert(task.node.clone(), pod),
            None,
            "a second pod on {}",
            task.node
        );
        self.send_pod(&task.node);
    }
}

/// Shortens `a.test/a:1`, also behind the proxy, to `a`.
fn short(name: &str) -> String {
    let name = name.trim_start_matches("localhost:7439/");
    name.trim_start_matches("a.test/").trim_end_matches(":1").to_owned()
}
