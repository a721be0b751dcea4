//! Tests of the web page: in the chart's Deployment, and through `kubectl kuik page`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kubernetes_e2e::pods::name_of;
use kubernetes_e2e::{Fixture, Installer, NAMESPACE, Page, Pod, Source, wait, wait_ready};
use serde_json::{Value, json};

use crate::full::{CACHED, READY, RUNNING, cached_image, pods_of};

const NAME: &str = "kuik-kube-image-keeper-registry-ui";
const SECRET: &str = "kuik-kube-image-keeper-registry-ui-basic-auth";
const CACHE_NODES: &str = "kuik-kube-image-keeper-registry";
/// Timeout for a change to show on the page. The pods of a CachedImage and a mounted Secret lag by up to a minute.
const SHOWN: Duration = Duration::from_secs(120);

#[test]
#[ignore = "long: 120 s, needs the test cluster"]
fn web_page_shows_and_changes_images_behind_its_login_and_through_the_plugin() {
    let mut fixture = Fixture::bare_own();
    fixture.remove_kuik();
    fixture.must(story(&fixture));
    fixture.remove_kuik();
    assert!(password(&fixture).is_err(), "the Secret stays after an uninstall");
}

fn story(fixture: &Fixture) -> Result<()> {
    let cluster = fixture.cluster();
    install(fixture, &[])?;
    let restrict = [
        "label",
        "namespace",
        NAMESPACE,
        "pod-security.kubernetes.io/enforce=restricted",
    ];
    cluster.kubectl(&[&restrict[..], &["--dry-run=server", "--warnings-as-errors"]].concat())?;
    let mut page = Page::forwarded(cluster, &format!("service/{NAME}"))?;
    log_in(fixture, &mut page)?;
    let plugin = Page::of_plugin(cluster)?;

    let used = cached_image(fixture, "used");
    let bypassed = fixture.infra().publish(Source::Public, "bypassed:1")?;
    cluster.start(&Pod::new("bypassed", &bypassed).direct(), RUNNING)?;
    for page in [&page, &plugin] {
        shows_pods(page, &used, &bypassed)?;
    }
    let frame = cluster.kubectl_kuik(&["top", "images"])?;
    ensure!(
        frame.contains("3 of 3 nodes up") && frame.contains("1 pod would pull it"),
        "{frame}"
    );
    actions_change_the_object(fixture, &page)?;
    let refusal = page.act("remove", &used).err().context("an image in use was removed")?;
    ensure!(refusal.to_string().contains("Pod default/used uses it"), "{refusal}");

    cluster.kubectl(&["delete", "pod", "--namespace", NAMESPACE, &format!("{CACHE_NODES}-1")])?;
    wait_ready(cluster, READY)?;
    for (page, verb, retain) in [(&plugin, "pin", json!(true)), (&page, "unpin", Value::Null)] {
        shows_nodes(page, 3)?;
        shows_pods(page, &used, &bypassed)?;
        page.act(verb, &used)?;
        ensure!(object(fixture, &used)?["spec"]["retain"] == retain, "{verb}");
    }

    password_follows_the_values(fixture, &mut page)?;
    cluster.kubectl(&[
        "scale",
        "statefulset",
        CACHE_NODES,
        "--namespace",
        NAMESPACE,
        "--replicas=4",
    ])?;
    cluster.kubectl_kuik(&["status", "--wait"])?;
    for page in [page, plugin] {
        shows_nodes(&page, 4)?;
        page.close()?;
    }
    cluster.kubectl(&["delete", "pod", "used", "bypassed"]).map(drop)
}

/// Uses Helm 4, whose server-side apply would conflict with a password that the controllers own.
fn install(fixture: &Fixture, values: &[&str]) -> Result<()> {
    let values = [&["--set", "registryUI.enabled=true"], values].concat();
    Installer::Helm4.install(fixture.cluster(), fixture.image(), &values)?;
    wait_ready(fixture.cluster(), READY)
}

/// Runs the command of the chart's notes.
fn password(fixture: &Fixture) -> Result<String> {
    let output = "--output=go-template={{.data.password | base64decode}}";
    fixture
        .cluster()
        .kubectl(&["get", "secret", SECRET, "--namespace", NAMESPACE, output])
}

fn log_in(fixture: &Fixture, page: &mut Page<'_>) -> Result<()> {
    let password = password(fixture)?;
    ensure!(password.len() == 32, "the password has {} characters", password.len());
    let logins = [
        (None, 401),
        (Some("admin:wrong".to_owned()), 401),
        (Some(format!("admin:{password}")), 200),
    ];
    for (login, expected) in logins {
        page.login = login;
        for path in ["/", "/api/v1/images"] {
            let status = page.status_of(path)?;
            ensure!(status == expected, "{path} as {:?}: {status}", page.login);
        }
    }
    Ok(())
}

fn password_follows_the_values(fixture: &Fixture, page: &mut Page<'_>) -> Result<()> {
    let generated = password(fixture)?;
    install(fixture, &[])?;
    ensure!(password(fixture)? == generated, "an upgrade has changed the password");
    install(
        fixture,
        &["--set", "registryUI.auth.username=ops,registryUI.auth.password=chosen"],
    )?;
    // Any change of a pod makes the kubelet update its volumes at once.
    for pod in pods_of(fixture.cluster(), "registry-ui")? {
        let annotate = [
            "annotate",
            "pod",
            name_of(&pod)?,
            "--namespace",
            NAMESPACE,
            "updated=true",
        ];
        fixture.cluster().kubectl(&annotate)?;
    }
    wait::until(SHOWN, "the old login to be refused", || {
        Ok((page.status_of("/")? == 401).then_some(()))
    })?;
    page.login = Some("ops:chosen".to_owned());
    page.get("status").map(drop)
}

fn shows_pods(page: &Page<'_>, used: &str, bypassed: &str) -> Result<()> {
    for (image, direct_pods) in [(used, 0), (bypassed, 1)] {
        shows(page, &format!("images?query={image}"), |list| {
            let row = &list["images"][0];
            row["name"] == image && row["pods"] == 1 && row["direct_pods"] == direct_pods
        })?;
    }
    shows(page, &format!("image?name={bypassed}"), |image| {
        let reason = &image["cached_image"]["not_rewritten"]["reasons"][0];
        reason["reason"] == "OptedOut" && reason["pods"][0]["name"] == "default/bypassed"
    })
}

fn shows_nodes(page: &Page<'_>, n_nodes: usize) -> Result<()> {
    shows(page, "status", |status| {
        let nodes = status["nodes"].as_array().into_iter().flatten();
        nodes.filter(|node| node["status"].is_object()).count() == n_nodes
    })
}

fn shows(page: &Page<'_>, document: &str, holds: impl Fn(&Value) -> bool) -> Result<()> {
    let is_shown = || {
        let shown = page.get(document)?;
        ensure!(holds(&shown), "the page shows {shown}");
        Ok(Some(()))
    };
    wait::until(SHOWN, document, is_shown).map(drop)
}

fn actions_change_the_object(fixture: &Fixture, page: &Page<'_>) -> Result<()> {
    let publish = || fixture.infra().publish(Source::Public, "warmed:1");
    let image = publish()?;
    let status_becomes = |field: &str, other_than: &Value| {
        let changed = || {
            let now = object(fixture, &image)?["status"][field].take();
            Ok((!now.is_null() && now != *other_than).then_some(now))
        };
        wait::until(CACHED, &format!("a new {field}"), changed).map(|(now, _)| now)
    };
    page.act("warm", &image)?;
    let first = fixture.cluster().wait_cached(&image, CACHED)?;

    publish()?;
    // The cache reuses the last answer of a registry for a second.
    std::thread::sleep(Duration::from_millis(1200));
    page.act("check", &image)?;
    status_becomes("digest", &first["status"]["digest"])?;

    let unused_since = status_becomes("unusedSince", &Value::Null)?;
    page.act("warm", &image)?;
    status_becomes("unusedSince", &unused_since)?;

    for (verb, retain) in [("pin", json!(true)), ("unpin", Value::Null)] {
        page.act(verb, &image)?;
        ensure!(object(fixture, &image)?["spec"]["retain"] == retain, "{verb}");
    }
    page.act("remove", &image)?;
    ensure!(fixture.cluster().cached_image(&image)?.is_none(), "remove");
    Ok(())
}

fn object(fixture: &Fixture, image: &str) -> Result<Value> {
    fixture.cluster().cached_image(image)?.context("no CachedImage")
}
