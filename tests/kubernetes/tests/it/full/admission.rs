//! Tests kuik beside other admission rules: whatever works without kuik must work with it.

mod webhooks;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::pods::{image_of, is_ready, name_of};
use kubernetes_e2e::{Cluster, Deployment, Fixture, NAMESPACE, Pod, Source, pull_secret, wait};
use serde_json::{Value, json};

use self::webhooks::Webhooks;
use crate::full::RUNNING;

const SECRET: &str = "puller";
const OPT_OUT: &str = "kube-image-keeper.enix.io/image-caching-policy";
/// Timeout for one pod in each of fifty namespaces.
const ALL_RUNNING: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    AllowList,
    NoBarePods,
    /// Replaces the registry of every image.
    Replace,
    /// Adds the pull secret to pods with an image of the private registry.
    Secrets,
    Sidecar,
}

/// A namespace with one or two rules, each with its place `before` or `after` kuik's webhook.
struct Row {
    namespace: String,
    rules: Vec<(Rule, &'static str)>,
    has_kuik: bool,
}

impl Rule {
    const ALL: [Self; 5] = [
        Self::AllowList,
        Self::NoBarePods,
        Self::Replace,
        Self::Secrets,
        Self::Sidecar,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::AllowList => "allow",
            Self::NoBarePods => "owned",
            Self::Replace => "replace",
            Self::Secrets => "secrets",
            Self::Sidecar => "sidecar",
        }
    }

    /// Policies always run after all mutations.
    fn orders(self) -> &'static [&'static str] {
        match self {
            Self::AllowList | Self::NoBarePods => &["after"],
            Self::Replace | Self::Secrets | Self::Sidecar => &["before", "after"],
        }
    }
}

/// Returns the registry of all images in a namespace of the table.
fn registry_of(namespace: &str) -> &'static str {
    let is_private = namespace.contains(Rule::Secrets.name());
    if is_private { Source::Private } else { Source::Public }.host()
}

/// Returns each rule alone and each pair, in every order, and once without kuik.
fn rows() -> Vec<Row> {
    let placed = |rule: Rule| rule.orders().iter().map(move |order| (rule, *order));
    let mut sets = Vec::new();
    for (index, first) in Rule::ALL.into_iter().enumerate() {
        for one in placed(first) {
            sets.push(vec![one]);
            let others = Rule::ALL.into_iter().skip(index + 1).flat_map(placed);
            sets.extend(others.map(|other| vec![one, other]));
        }
    }
    let baselines = sets.iter().filter(|set| set.iter().all(|(_, order)| *order == "after"));
    let baselines = baselines.map(|set| Row::new(set, false));
    baselines.chain(sets.iter().map(|set| Row::new(set, true))).collect()
}

impl Row {
    fn new(rules: &[(Rule, &'static str)], has_kuik: bool) -> Self {
        let names = rules.iter().map(|(rule, order)| format!("-{}-{order}", rule.name()));
        Self {
            namespace: format!(
                "{}{}",
                if has_kuik { "with" } else { "without" },
                names.collect::<String>()
            ),
            rules: rules.to_vec(),
            has_kuik,
        }
    }

    fn has(&self, wanted: Rule) -> bool {
        self.rules.iter().any(|(rule, _)| *rule == wanted)
    }

    fn image(&self, name: &str) -> String {
        format!("{}/rules/{name}:1", registry_of(&self.namespace))
    }

    fn namespace(&self) -> Value {
        let mut labels: BTreeMap<&str, &str> = self.rules.iter().map(|(rule, order)| (rule.name(), *order)).collect();
        labels.insert("table", "rules");
        labels.extend((!self.has_kuik).then_some((OPT_OUT, "ignore")));
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.namespace, "labels": labels}})
    }

    fn deployment(&self) -> Value {
        let mut deployment = Deployment::new("web", &self.image("app"), 1).manifest();
        deployment["metadata"]["namespace"] = json!(self.namespace);
        deployment
    }

    fn job(&self, pod: &Pod) -> Value {
        let mut spec = pod.manifest()["spec"].take();
        spec["restartPolicy"] = json!("Never");
        json!({
            "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "job", "namespace": self.namespace},
            "spec": {"template": {"metadata": {"labels": {"app": "job"}}, "spec": spec}},
        })
    }

    /// Checks that a pod has what the rules add, and is rewritten exactly if the rules allow that.
    fn check(&self, pod: &Value) -> Result<()> {
        let (spec, image) = (&pod["spec"], image_of(pod)?);
        ensure!(spec["imagePullSecrets"].is_array() == self.has(Rule::Secrets), "{spec}");
        ensure!(spec["initContainers"].is_array() == self.has(Rule::Sidecar), "{spec}");
        let reasons = &pod["metadata"]["annotations"]["kuik.enix.io/not-rewritten"];
        let is_left_alone = self.has(Rule::AllowList) || self.has(Rule::Replace);
        println!("{:<40} {image:<48} {reasons}", self.namespace);
        if self.has_kuik && !is_left_alone {
            ensure!(
                image == format!("localhost:7439/{}", self.image("app")),
                "{image}: {reasons}"
            );
        } else {
            ensure!(image == self.image("app"), "{image}");
            ensure!(
                reasons.to_string().contains("mirror mode") == self.has_kuik,
                "{reasons}"
            );
        }
        Ok(())
    }
}

fn policies() -> Vec<Value> {
    let is_allowed = "all(c, c.image.startsWith('source.kuik.test/') || c.image.startsWith('private.kuik.test/'))";
    let lists = ["containers", "initContainers", "ephemeralContainers"];
    let allow_list = lists.map(|list| format!("(!has(object.spec.{list}) || object.spec.{list}.{is_allowed})"));
    let expressions = [
        (Rule::AllowList, allow_list.join(" && ")),
        (Rule::NoBarePods, "has(object.metadata.ownerReferences)".to_owned()),
    ];
    let objects = |(rule, expression): (Rule, String)| {
        let object = |kind: &str, spec: Value| {
            let metadata = json!({"name": rule.name(), "labels": {"table": "rules"}});
            json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": metadata, "spec": spec})
        };
        let policy = json!({
            "matchConstraints": {"resourceRules": [{
                "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"],
                "resources": ["pods", "pods/ephemeralcontainers"],
            }]},
            "validations": [{"expression": expression, "message": format!("refused by {}", rule.name())}],
        });
        let binding = json!({
            "policyName": rule.name(), "validationActions": ["Deny"],
            "matchResources": {"namespaceSelector": {"matchLabels": {rule.name(): "after"}}},
        });
        [
            object("ValidatingAdmissionPolicy", policy),
            object("ValidatingAdmissionPolicyBinding", binding),
        ]
    };
    expressions.into_iter().flat_map(objects).collect()
}

/// Waits until a policy refuses a bare pod of another registry in the namespace.
fn wait_enforced(cluster: &Cluster, namespace: &str) -> Result<()> {
    let run = [
        "run",
        "probe",
        "--image=other.kuik.test/a",
        "--dry-run=server",
        "--namespace",
        namespace,
    ];
    let refusal = || {
        Ok(cluster
            .kubectl(&run)
            .err()
            .filter(|error| error.to_string().contains("refused by")))
    };
    wait::until(RUNNING, "the policy to be enforced", refusal).map(drop)
}

/// Waits until each row has a pod of `app` that `is_done`, and returns these pods in the order of the rows.
fn wait_pods(cluster: &Cluster, rows: &[&Row], app: &str, is_done: impl Fn(&Value) -> bool) -> Result<Vec<Value>> {
    let all_done = || {
        std::thread::sleep(Duration::from_secs(2));
        let pods = cluster.list(&["pods", "--all-namespaces", "--selector", &format!("app={app}")])?;
        let of_row = |row: &&Row| {
            let pod = pods.iter().find(|pod| pod["metadata"]["namespace"] == row.namespace);
            let pod = pod.with_context(|| format!("{} has no pod", row.namespace))?;
            ensure!(is_done(pod), "{}: {}", row.namespace, pod["status"]);
            Ok(pod.clone())
        };
        rows.iter().map(of_row).collect::<Result<_>>().map(Some)
    };
    Ok(wait::until(ALL_RUNNING, app, all_done)?.0)
}

fn remove_table(cluster: &Cluster) -> Result<()> {
    let kinds =
        "mutatingwebhookconfigurations,validatingadmissionpolicybindings,validatingadmissionpolicies,namespaces";
    cluster.kubectl(&["delete", kinds, "--selector=table=rules"])?;
    cluster
        .kubectl(&["delete", "cachedimages,repositories", "--all"])
        .map(drop)
}

#[test]
#[ignore = "long: 420 s, needs the test cluster"]
fn whatever_works_beside_other_admission_rules_also_works_with_kuik() {
    let fixture = Fixture::own_with_kuik();
    fixture.must(run_table(&fixture));
}

fn run_table(fixture: &Fixture) -> Result<()> {
    let (cluster, rows, webhooks) = (fixture.cluster(), rows(), Webhooks::start(fixture)?);
    for name in ["app", "sidecar", "debug"] {
        for source in [Source::Public, Source::Private] {
            fixture.infra().publish(source, &format!("rules/{name}:1"))?;
        }
    }
    let mut objects = policies();
    for rule in [Rule::Replace, Rule::Secrets, Rule::Sidecar] {
        objects.extend(rule.orders().iter().map(|order| webhooks.configuration(rule, order)));
    }
    objects.extend(
        rows.iter()
            .flat_map(|row| [row.namespace(), pull_secret(SECRET, &row.namespace)]),
    );
    cluster.create(&objects)?;
    wait_enforced(cluster, "without-allow-after")?;
    wait_enforced(cluster, "without-owned-after")?;

    let rows: Vec<&Row> = rows.iter().collect();
    cluster.create(&rows.iter().map(|row| row.deployment()).collect::<Vec<_>>())?;
    let running = wait_pods(cluster, &rows, "web", is_ready)?;
    debug_pods(cluster, &rows, &running)?;
    // The namespaces have earned their grants by now, so private images are rewritten too.
    for row in &rows {
        cluster.create(&[row.job(&Pod::new("job", &row.image("app")).ending())])?;
    }
    let is_released = |pod: &Value| pod["status"]["phase"] == "Succeeded" && pod["metadata"]["finalizers"].is_null();
    for (row, pod) in rows.iter().zip(wait_pods(cluster, &rows, "job", is_released)?) {
        row.check(&pod).context(row.namespace.clone())?;
    }
    apply_twice(cluster, &rows)?;
    remove_table(cluster)
}

fn debug_pods(cluster: &Cluster, rows: &[&Row], pods: &[Value]) -> Result<()> {
    for (row, pod) in rows.iter().zip(pods) {
        let debug = [
            "debug",
            name_of(pod)?,
            "--namespace",
            &row.namespace,
            "--profile=general",
        ];
        let image = ["--image", &row.image("debug"), "--arguments-only", "--", "true"];
        cluster.kubectl(&[debug.as_slice(), &image].concat())?;
    }
    let has_run = |pod: &Value| pod["status"]["ephemeralContainerStatuses"][0]["state"]["terminated"]["exitCode"] == 0;
    wait_pods(cluster, rows, "web", has_run).map(drop)
}

/// A second `kubectl apply` must neither fail nor change the pod, whose containers would restart.
fn apply_twice(cluster: &Cluster, rows: &[&Row]) -> Result<()> {
    let bare = |row: &Row| Pod::new("bare", &row.image("app")).namespace(&row.namespace);
    let mut allowed = Vec::new();
    for row in rows {
        let applied = cluster.apply(&bare(row).manifest());
        ensure!(
            applied.is_err() == row.has(Rule::NoBarePods),
            "{}: {applied:?}",
            row.namespace
        );
        allowed.extend(applied.is_ok().then_some(*row));
    }
    for (row, before) in allowed.iter().zip(wait_pods(cluster, &allowed, "bare", is_ready)?) {
        cluster.apply(&bare(row).manifest())?;
        let after = cluster.pod(&bare(row))?;
        ensure!(after["spec"] == before["spec"], "{}: {after}", row.namespace);
    }
    Ok(())
}

#[test]
#[ignore = "long: 90 s, needs the test cluster"]
fn allow_list_that_is_newer_than_a_job_does_not_strand_its_pod() {
    let fixture = Fixture::own_with_kuik();
    fixture.must(delete_job_under_a_new_policy(&fixture));
}

fn delete_job_under_a_new_policy(fixture: &Fixture) -> Result<()> {
    let (cluster, row) = (fixture.cluster(), Row::new(&[(Rule::AllowList, "after")], true));
    let image = fixture.infra().publish(Source::Public, "rules/app:1")?;
    cluster.create(&[row.namespace(), row.job(&Pod::new("job", &image))])?;
    let pod = wait_pods(cluster, &[&row], "job", is_ready)?.remove(0);
    ensure!(image_of(&pod)?.starts_with("localhost:7439/"), "{pod}");
    cluster.create(&policies())?;
    wait_enforced(cluster, &row.namespace)?;
    cluster.kubectl(&["delete", "job", "job", "--namespace", &row.namespace])?;
    wait::until(3 * RUNNING, "the pod to be deleted", || {
        Ok(cluster
            .list(&["pods", "--namespace", &row.namespace])?
            .is_empty()
            .then_some(()))
    })?;
    remove_table(cluster)
}

#[test]
#[ignore = "long: 10 s, needs the test cluster"]
fn webhook_may_create_pods_only_in_dry_runs() {
    let fixture = Fixture::own_with_kuik();
    let account = format!("--as=system:serviceaccount:{NAMESPACE}:kuik-kube-image-keeper-webhook");
    let run = |dry_run| {
        let pod = ["run", "p", "--image=source.kuik.test/p:1", "--namespace=kube-system"];
        fixture
            .cluster()
            .kubectl(&[pod.as_slice(), &[&account, dry_run]].concat())
    };
    fixture.must(run("--dry-run=server"));
    let refusal = run("--dry-run=none").unwrap_err().to_string();
    assert!(refusal.contains("only in dry runs"), "{refusal}");
}

#[test]
#[ignore = "long: 80 s, needs the test cluster"]
fn pods_are_rewritten_without_a_trial_if_the_webhook_may_make_none() {
    let mut fixture = Fixture::own_with_values(&["--set", "rbac.imagePolicies=false"]);
    let image = fixture.app_image("untried:1");
    let pod = Pod::new("untried", &image);
    fixture.must(fixture.cluster().start(&pod, RUNNING));
    let found = fixture.must(fixture.cluster().pod(&pod));
    assert_eq!(fixture.must(image_of(&found)), format!("localhost:7439/{image}"));
    fixture.must(fixture.cluster().delete(&pod));
    fixture.remove_kuik();
}
