//! The documented behaviour of kube-image-keeper v1, and its corrections.

use serde_json::{Value, json};

use proto::v1::Admission;

use super::*;

pub(super) const PORT: u16 = 7439;

pub(super) fn rules(policy: &str) -> Rules {
    Rules {
        policy: Arc::new(Policy::parse(policy).unwrap()),
        proxy_port: PORT,
        proxies: ProxyCoverage::Everywhere,
    }
}

pub(super) fn parse(pod: &Value) -> Pod {
    serde_json::from_value(pod.clone()).unwrap()
}

pub(super) fn subject(pod: &Value, operation: Operation) -> Subject {
    Subject {
        pod: parse(pod),
        operation,
        scope: Scope::Whole,
        excluded: None,
    }
}

/// All references are admitted, except those in `refused`.
pub(super) fn admissions(subject: &Subject, rules: &Rules, refused: &[(&str, Admission)]) -> Admissions {
    let answers = references(subject, rules).into_iter().map(|reference| {
        let refused = refused.iter().find(|(image, _)| *image == reference);
        let admission = refused.map_or(Admission::Admitted, |(_, admission)| *admission);
        (reference, admission.into())
    });
    Admissions::Answered(answers.collect())
}

pub(super) fn apply(pod: &Value, patch: &Patch) -> Value {
    let mut patched = pod.clone();
    json_patch::patch(&mut patched, patch).unwrap();
    patched
}

fn done(pod: &Value, operation: Operation, policy: &str, refused: &[(&str, Admission)]) -> Value {
    let (subject, rules) = (subject(pod, operation), rules(policy));
    let admissions = admissions(&subject, &rules, refused);
    apply(pod, &rewrite(&subject, &rules, &admissions).patch)
}

fn created(pod: &Value) -> Value {
    done(pod, Operation::Create, "", &[])
}

fn updated(old: &Value, pod: &Value) -> Value {
    let old = Box::new(parse(old));
    done(pod, Operation::Update { old }, "", &[])
}

pub(super) fn pod(image: &str) -> Value {
    json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "app", "image": image}]}})
}

pub(super) fn add(pod: &mut Value, name: &str, image: &str) {
    let containers = pod["spec"]["containers"].as_array_mut().unwrap();
    containers.push(json!({"name": name, "image": image}));
}

pub(super) fn image(pod: &Value) -> &str {
    pod["spec"]["containers"][0]["image"].as_str().unwrap()
}

pub(super) fn annotation<'pod>(pod: &'pod Value, key: &str) -> Option<&'pod str> {
    pod["metadata"]["annotations"][key].as_str()
}

pub(super) fn reason(pod: &Value, key: &str) -> Option<String> {
    let reasons: Value = serde_json::from_str(annotation(pod, ANNOTATION_NOT_REWRITTEN)?).unwrap();
    let reason = reasons[key].as_str()?;
    Some(reason.split_once(':').unwrap().0.to_owned())
}

#[test]
fn images_in_all_lists_are_rewritten_with_their_originals_annotated() {
    let pod = json!({
        "metadata": {"name": "p"},
        "spec": {
            "initContainers": [{"name": "setup", "image": "busybox", "unknown": {"kept": true}}],
            "containers": [
                {"name": "app", "image": "reg.io:5000/a/b:1"},
                {"name": "side", "image": format!("quay.io/s@{}", oci::Digest::sha256(b"x"))},
            ],
            "volumes": [{"name": "data", "image": {"reference": "ghcr.io/d/e:2"}}, {"name": "tmp", "emptyDir": {}}],
        }
    });
    let done = created(&pod);
    let spec = &done["spec"];
    assert_eq!(spec["initContainers"][0]["image"], "localhost:7439/busybox");
    assert_eq!(spec["initContainers"][0]["unknown"]["kept"], true);
    assert_eq!(spec["containers"][0]["image"], "localhost:7439/reg.io-5000/a/b:1");
    assert!(
        spec["containers"][1]["image"]
            .as_str()
            .unwrap()
            .starts_with("localhost:7439/quay.io/s@sha256:")
    );
    assert_eq!(spec["volumes"][0]["image"]["reference"], "localhost:7439/ghcr.io/d/e:2");
    assert_eq!(annotation(&done, "original-init-image-setup"), Some("busybox"));
    assert_eq!(annotation(&done, "original-image-app"), Some("reg.io:5000/a/b:1"));
    assert_eq!(annotation(&done, "original-volume-image-data"), Some("ghcr.io/d/e:2"));
    assert_eq!(annotation(&done, "kuik.enix.io/rewrite-images"), Some("true"));
    assert_eq!(annotation(&done, ANNOTATION_NOT_REWRITTEN), None);
    assert_eq!(done["metadata"]["labels"]["kuik.enix.io/managed"], "true");
}

#[test]
fn image_that_is_not_rewritten_has_a_reason() {
    let policy = "ignored_images = [\"ignored\"]";
    let refused = [
        ("quay.io/private/a:1", Admission::NoGrant),
        ("quay.io/private/b:1", Admission::NeedsCredentials),
        ("gone.example/a:1", Admission::SourceUnreachable),
        ("quay.io/none:1", Admission::NotFound),
        ("quay.io/later:1", Admission::NotReady),
    ];
    let table = [
        ("quay.io/private/a:1", None, "NoGrant"),
        ("quay.io/private/b:1", None, "NeedsCredentials"),
        ("gone.example/a:1", None, "SourceUnreachable"),
        ("quay.io/none:1", None, "NotFound"),
        ("quay.io/later:1", None, "TierNotReady"),
        ("ignored/x", None, "Ignored"),
        ("nginx", Some("Never"), "PullPolicyNever"),
        ("no image", None, "Unreadable"),
        ("[::1]:5000/a", None, "RegistryOnNode"),
        ("[fd00::1]:5000/a", None, "Unreadable"),
        ("localhost/a", None, "RegistryOnNode"),
        ("localhost:5000/a", None, "RegistryOnNode"),
        ("127.0.0.1:5000/a", None, "RegistryOnNode"),
    ];
    for (written, pull_policy, why) in table {
        let mut pod = pod(written);
        pod["spec"]["containers"][0]["imagePullPolicy"] = json!(pull_policy);
        let done = done(&pod, Operation::Create, policy, &refused);
        assert_eq!(image(&done), written);
        assert_eq!(reason(&done, "app").as_deref(), Some(why), "{written}");
        assert_eq!(annotation(&done, "kuik.enix.io/rewrite-images"), Some("false"));
        assert_eq!(annotation(&done, "original-image-app"), None);
    }
}

#[test]
fn excluded_image_does_not_affect_the_others() {
    let mut pod = pod("nginx");
    add(&mut pod, "other", "quay.io/private:1");
    pod["spec"]["volumes"] = json!([{"name": "v", "image": {"reference": "quay.io/v:1"}}]);
    let refused = [
        ("quay.io/private:1", Admission::NoGrant),
        ("quay.io/v:1", Admission::NotFound),
    ];
    let done = done(&pod, Operation::Create, "", &refused);
    assert_eq!(image(&done), "localhost:7439/nginx");
    assert_eq!(reason(&done, "other").as_deref(), Some("NoGrant"));
    assert_eq!(reason(&done, "volume/v").as_deref(), Some("NotFound"));
    assert_eq!(reason(&done, "app"), None);
}

#[test]
fn reference_page_shows_the_reason_of_a_policy() {
    let reason = NotRewritten::ImagePolicy("a policy refuses it: only quay.io is allowed".to_owned());
    let reasons = json!({"app": reason.to_string()}).to_string();
    testkit::reference::assert_sample("docs/guides/image-policies.md", &reasons);
}

#[test]
fn reference_page_shows_the_reason_of_a_private_image() {
    let refused = [("quay.io/private:1", Admission::NoGrant)];
    let done = done(&pod("quay.io/private:1"), Operation::Create, "", &refused);
    let reasons = annotation(&done, ANNOTATION_NOT_REWRITTEN).unwrap();
    testkit::reference::assert_sample("docs/runbooks/not-rewritten.md", reasons);
}

#[test]
fn pod_of_a_frozen_tag_names_the_digest_also_in_its_original() {
    let digest = oci::Digest::sha256(b"good");
    let frozen = ImageAdmission {
        frozen_at: Some(digest.clone()),
        ..Admission::Admitted.into()
    };
    let answers = Admissions::Answered([("reg.io/app:1".to_owned(), frozen)].into());
    let pod = pod("reg.io/app:1");
    let done = apply(
        &pod,
        &rewrite(&subject(&pod, Operation::Create), &rules(""), &answers).patch,
    );
    assert_eq!(image(&done), format!("localhost:7439/reg.io/app:1@{digest}"));
    assert_eq!(
        annotation(&done, "original-image-app").unwrap(),
        format!("reg.io/app:1@{digest}")
    );
    assert_eq!(created(&done), done, "a second review changes nothing");
}

#[test]
fn nothing_is_rewritten_without_answers() {
    let pod = pod("nginx");
    let subject = subject(&pod, Operation::Create);
    let withheld = Admissions::Withheld(NotRewritten::NoProxy);
    let done = apply(&pod, &rewrite(&subject, &rules(""), &withheld).patch);
    assert_eq!(image(&done), "nginx");
    assert_eq!(reason(&done, "app").as_deref(), Some("NoProxy"));
}

#[test]
fn image_behind_the_proxy_is_restored_unless_admitted() {
    let admitted = created(&pod("localhost:7439/quay.io/a:1"));
    assert_eq!(image(&admitted), "localhost:7439/quay.io/a:1");
    assert_eq!(annotation(&admitted, "original-image-app"), Some("quay.io/a:1"));
    let refused = [("quay.io/a:1", Admission::NoGrant)];
    let restored = done(&pod("localhost:7439/quay.io/a:1"), Operation::Create, "", &refused);
    assert_eq!(image(&restored), "quay.io/a:1");
    assert_eq!(reason(&restored, "app").as_deref(), Some("NoGrant"));
}

/// Otherwise the annotation would open other people's private images.
#[test]
fn annotation_with_the_proxy_as_original_is_not_trusted() {
    let private = "localhost:7439/quay.io/private:1";
    let mut claimed = pod(private);
    claimed["metadata"]["annotations"] = json!({"original-image-app": private});
    let refused = [("quay.io/private:1", Admission::NoGrant)];
    let restored = done(&claimed, Operation::Create, "", &refused);
    assert_eq!(image(&restored), "quay.io/private:1");
    assert_eq!(reason(&restored, "app").as_deref(), Some("NoGrant"));
}

/// A container runtime reaches the proxy by any of these names.
#[test]
fn every_local_address_of_the_proxy_is_recognized() {
    let refused = [("quay.io/private:1", Admission::NoGrant)];
    for node in ["127.0.0.1:7439", "[::1]:7439", "0.0.0.0:7439", "localhost:07439"] {
        let private = format!("{node}/quay.io/private:1");
        let restored = done(&pod(&private), Operation::Create, "", &refused);
        assert_eq!(image(&restored), "quay.io/private:1", "{node}");
        let old = Box::new(parse(&pod("nginx")));
        let changed = done(&pod(&private), Operation::Update { old }, "", &refused);
        assert_eq!(image(&changed), "quay.io/private:1", "{node}");
        let public = created(&pod(&format!("{node}/quay.io/a:1")));
        assert_eq!(image(&public), "localhost:7439/quay.io/a:1", "{node}");
    }
}

#[test]
fn registry_port_is_restored_from_the_annotation_or_the_answers() {
    let mut annotated = pod("localhost:7439/reg.io-5000/a:2");
    annotated["metadata"]["annotations"] = json!({"original-image-app": "reg.io:5000/a:1"});
    let refused = [("reg.io:5000/a:2", Admission::NoGrant)];
    assert_eq!(
        image(&done(&annotated, Operation::Create, "", &refused)),
        "reg.io:5000/a:2"
    );

    let bare = pod("localhost:7439/reg.io-5000/a:2");
    assert_eq!(image(&done(&bare, Operation::Create, "", &refused)), "reg.io:5000/a:2");
    let no_such_port = [
        ("reg.io:5000/a:2", Admission::SourceUnreachable),
        ("reg.io-5000/a:2", Admission::NoGrant),
    ];
    assert_eq!(
        image(&done(&bare, Operation::Create, "", &no_such_port)),
        "reg.io-5000/a:2"
    );
}

#[test]
fn excluding_one_reading_of_a_host_does_not_select_the_other() {
    type Row<'row> = (&'row str, &'row [(&'row str, Admission)], &'row str, Option<&'row str>);
    let bare = pod("localhost:7439/reg.io-5000/a:2");
    let only_dashed = [("reg.io:5000/a:2", Admission::SourceUnreachable)];
    let nowhere = [
        ("reg.io:5000/a:2", Admission::SourceUnreachable),
        ("reg.io-5000/a:2", Admission::SourceUnreachable),
    ];
    let with_port = r#"ignored_images = ["^reg\\.io:5000/"]"#;
    let dashed = r#"ignored_images = ["^reg\\.io-5000/"]"#;
    let either = r#"ignored_images = ["^reg\\.io"]"#;
    let rewritten = "localhost:7439/reg.io-5000/a:2";
    let table: [Row<'_>; 7] = [
        (with_port, &[], "reg.io:5000/a:2", Some("Ignored")),
        (with_port, &nowhere, "reg.io:5000/a:2", Some("Ignored")),
        (with_port, &only_dashed, rewritten, None),
        (dashed, &[], rewritten, None),
        (dashed, &only_dashed, "reg.io-5000/a:2", Some("Ignored")),
        (either, &only_dashed, "reg.io-5000/a:2", Some("Ignored")),
        (either, &[], "reg.io:5000/a:2", Some("Ignored")),
    ];
    for (policy, refused, expected, why) in table {
        let done = done(&bare, Operation::Create, policy, refused);
        assert_eq!(image(&done), expected, "{policy} {refused:?}");
        assert_eq!(reason(&done, "app").as_deref(), why, "{policy} {refused:?}");
    }
}

/// Otherwise a user with images at Docker Hub could reach a private registry through the proxy.
#[test]
fn private_image_is_not_reachable_by_a_public_name() {
    let refused = [("team:5000/a:1", Admission::NoGrant)];
    let done = done(&pod("localhost:7439/team-5000/a:1"), Operation::Create, "", &refused);
    assert_eq!(image(&done), "team:5000/a:1");
}

#[test]
fn images_rewritten_for_an_old_port_get_the_current_one() {
    let mut ours = pod("localhost:5555/nginx:1");
    ours["metadata"]["annotations"] = json!({"original-image-app": "nginx:1"});
    assert_eq!(image(&created(&ours)), "localhost:7439/nginx:1");
    assert_eq!(
        image(&created(&pod("localhost:5555/nginx:1"))),
        "localhost:5555/nginx:1"
    );
}

#[test]
fn container_added_by_another_webhook_is_rewritten() {
    let mut once = created(&pod("nginx:1"));
    add(&mut once, "proxy", "istio/proxy");
    let twice = created(&once);
    assert_eq!(image(&twice), "localhost:7439/nginx:1");
    assert_eq!(twice["spec"]["containers"][1]["image"], "localhost:7439/istio/proxy");
    assert_eq!(annotation(&twice, "original-image-app"), Some("nginx:1"));
    assert_eq!(annotation(&twice, "original-image-proxy"), Some("istio/proxy"));
}

#[test]
fn image_changed_between_reviews_is_rewritten_again() {
    let mut once = created(&pod("nginx:1"));
    once["spec"]["containers"][0]["image"] = json!("nginx:2");
    let twice = created(&once);
    assert_eq!(image(&twice), "localhost:7439/nginx:2");
    assert_eq!(annotation(&twice, "original-image-app"), Some("nginx:2"));
    once["spec"]["containers"][0]["image"] = json!("localhost:7439/nginx:3");
    assert_eq!(annotation(&created(&once), "original-image-app"), Some("nginx:3"));
}

#[test]
fn pod_older_than_the_installation_is_labelled_and_not_rewritten() {
    let old = pod("nginx");
    let done = updated(&old, &old);
    assert_eq!(image(&done), "nginx");
    assert_eq!(done["metadata"]["labels"]["kuik.enix.io/managed"], "true");
    assert_eq!(annotation(&done, "kuik.enix.io/rewrite-images"), Some("false"));
    let mut changed = old.clone();
    changed["spec"]["containers"][0]["image"] = json!("nginx:2");
    assert_eq!(image(&updated(&old, &changed)), "nginx:2");
}

#[test]
fn annotation_requests_rewriting_on_update() {
    let old = pod("nginx");
    let mut asking = old.clone();
    asking["metadata"]["annotations"] = json!({"kuik.enix.io/rewrite-images": "true"});
    let done = updated(&old, &asking);
    assert_eq!(image(&done), "localhost:7439/nginx");
    assert_eq!(annotation(&done, "original-image-app"), Some("nginx"));
}

#[test]
fn update_rewrites_only_the_changed_image() {
    let mut old = created(&pod("nginx:1"));
    add(&mut old, "other", "quay.io/left:1");
    let mut labelled = old.clone();
    labelled["metadata"]["labels"]["a"] = json!("b");
    assert_eq!(updated(&old, &labelled), labelled);
    let mut changed = old.clone();
    changed["spec"]["containers"][0]["image"] = json!("nginx:2");
    let done = updated(&old, &changed);
    assert_eq!(image(&done), "localhost:7439/nginx:2");
    assert_eq!(done["spec"]["containers"][1]["image"], "quay.io/left:1");
}

#[test]
fn image_restored_by_the_controller_is_not_rewritten_again() {
    let old = created(&pod("nginx:1"));
    let mut restored = old.clone();
    restored["spec"]["containers"][0]["image"] = json!("nginx:1");
    restored["metadata"]["annotations"][ANNOTATION_RESTORED] = json!("{\"app\": \"no proxy on its node\"}");
    assert_eq!(updated(&old, &restored), restored);
    restored["metadata"]["annotations"]["kuik.enix.io/rewrite-images"] = json!("false");
    add(&mut restored, "other", "localhost:7439/redis");
    restored["metadata"]["annotations"]["original-image-other"] = json!("redis");
    assert_eq!(
        updated(&restored, &restored),
        restored,
        "although another image stays rewritten"
    );
    let copy = created(&restored);
    assert_eq!(
        image(&copy),
        "localhost:7439/nginx:1",
        "a new pod from the same template is rewritten"
    );
    assert_eq!(annotation(&copy, ANNOTATION_RESTORED), None);
}

#[test]
fn update_to_a_private_image_behind_the_proxy_is_restored() {
    let old = pod("nginx");
    let changed = pod("localhost:7439/quay.io/private:1");
    let mut as_if_restored = changed.clone();
    as_if_restored["metadata"]["annotations"] = json!({ANNOTATION_RESTORED: "{\"app\": \"by its user\"}"});
    let refused = [("quay.io/private:1", Admission::NoGrant)];
    for changed in [changed, as_if_restored] {
        let old = Box::new(parse(&old));
        let done = done(&changed, Operation::Update { old }, "", &refused);
        assert_eq!(image(&done), "quay.io/private:1", "{changed}");
    }
}

#[test]
fn new_port_applies_only_to_containers_that_have_not_pulled() {
    let mut old = pod("localhost:5555/nginx:1");
    old["metadata"]["annotations"] = json!({
        "kuik.enix.io/rewrite-images": "true", "original-image-app": "nginx:1",
    });
    assert_eq!(image(&updated(&old, &old)), "localhost:7439/nginx:1");
    old["status"] = json!({"containerStatuses": [{"name": "app", "imageID": "sha256:1"}]});
    assert_eq!(image(&updated(&old, &old)), "localhost:5555/nginx:1");
}

#[test]
fn only_added_ephemeral_containers_are_rewritten() {
    let mut old = pod("nginx");
    old["spec"]["ephemeralContainers"] = json!([{"name": "first", "image": "busybox"}]);
    let mut pod = old.clone();
    pod["spec"]["ephemeralContainers"] = json!([
        {"name": "first", "image": "busybox"},
        {"name": "second", "image": "alpine:3"},
    ]);
    let old = Box::new(parse(&old));
    let subject = subject(&pod, Operation::Ephemeral { old });
    let rules = rules("");
    let patch = rewrite(&subject, &rules, &admissions(&subject, &rules, &[])).patch;
    let expected = json!([
        {"op": "replace", "path": "/spec/ephemeralContainers/1/image", "value": "localhost:7439/alpine:3"}
    ]);
    assert_eq!(serde_json::to_value(patch).unwrap(), expected);
}

#[test]
fn unrestorable_images_are_rewritten_only_if_every_node_has_a_proxy() {
    let mut pod = pod("nginx");
    pod["spec"]["volumes"] = json!([
        {"name": "plain", "image": {"reference": "quay.io/d:1"}},
        {"name": "copied", "image": {"reference": "localhost:7439/quay.io/e:1"}},
    ]);
    let volume = |pod: &Value, index: usize| pod["spec"]["volumes"][index]["image"]["reference"].clone();
    let subject = subject(&pod, Operation::Create);
    for (proxies, expected, why) in [
        (
            ProxyCoverage::Somewhere,
            ["quay.io/d:1", "quay.io/e:1"],
            Some("NotEveryNode"),
        ),
        (
            ProxyCoverage::Everywhere,
            ["localhost:7439/quay.io/d:1", "localhost:7439/quay.io/e:1"],
            None,
        ),
    ] {
        let rules = Rules { proxies, ..rules("") };
        let done = apply(
            &pod,
            &rewrite(&subject, &rules, &admissions(&subject, &rules, &[])).patch,
        );
        assert_eq!(
            image(&done),
            "localhost:7439/nginx",
            "a container's image can be restored"
        );
        assert_eq!([volume(&done, 0), volume(&done, 1)], expected, "{proxies:?}");
        assert_eq!(reason(&done, "volume/plain").as_deref(), why);
        assert_eq!(reason(&done, "volume/copied").as_deref(), why);
    }
}

#[test]
fn ephemeral_container_is_not_rewritten_if_a_node_has_no_proxy() {
    let mut debugged = pod("nginx");
    debugged["spec"]["ephemeralContainers"] = json!([{"name": "debug", "image": "alpine:3"}]);
    let old = Box::new(parse(&pod("nginx")));
    let subject = subject(&debugged, Operation::Ephemeral { old });
    let rules = Rules {
        proxies: ProxyCoverage::Somewhere,
        ..rules("")
    };
    let rewriting = rewrite(&subject, &rules, &admissions(&subject, &rules, &[]));
    assert!(rewriting.patch.0.is_empty(), "{:?}", rewriting.patch);
    assert_eq!(rewriting.decisions[1], Decision::Kept(NotRewritten::NotEveryNode));
}

#[test]
fn excluded_pod_is_still_checked_for_private_images_behind_the_proxy() {
    let mut pod = pod("nginx");
    add(&mut pod, "other", "localhost:7439/quay.io/private:1");
    let mut subject = subject(&pod, Operation::Create);
    subject.excluded = Some(NotRewritten::Operator("x/Y".into()));
    let rules = rules("");
    let admissions = admissions(&subject, &rules, &[("quay.io/private:1", Admission::NoGrant)]);
    let done = apply(&pod, &rewrite(&subject, &rules, &admissions).patch);
    assert_eq!(image(&done), "nginx");
    assert_eq!(reason(&done, "app").as_deref(), Some("Operator"));
    assert_eq!(done["spec"]["containers"][1]["image"], "quay.io/private:1");
}

#[test]
fn excluding_label_added_later_restores_the_original() {
    let once = created(&pod("nginx"));
    let mut subject = subject(&once, Operation::Create);
    subject.excluded = Some(NotRewritten::NoProxyThere("Fargate"));
    let rules = rules("");
    let done = apply(
        &once,
        &rewrite(&subject, &rules, &admissions(&subject, &rules, &[])).patch,
    );
    assert_eq!(image(&done), "nginx");
    assert_eq!(reason(&done, "app").as_deref(), Some("NoProxyThere"));
    assert_eq!(annotation(&done, "original-image-app"), None);
}

#[test]
fn patch_is_minimal_and_escapes_names() {
    let mut pod = pod("nginx");
    pod["metadata"]["labels"] = json!({"kuik.enix.io/managed": "true"});
    pod["metadata"]["annotations"] = json!({"a": "b"});
    let subject = subject(&pod, Operation::Create);
    let rules = rules("");
    let patch = rewrite(&subject, &rules, &admissions(&subject, &rules, &[])).patch;
    let expected = json!([
        {"op": "replace", "path": "/spec/containers/0/image", "value": "localhost:7439/nginx"},
        {"op": "add", "path": "/metadata/annotations/kuik.enix.io~1rewrite-images", "value": "true"},
        {"op": "add", "path": "/metadata/annotations/original-image-app", "value": "nginx"},
    ]);
    assert_eq!(serde_json::to_value(patch).unwrap(), expected);
}

#[test]
fn second_apply_keeps_the_rewritten_image_volume() {
    let mut applied = pod("nginx");
    applied["spec"]["volumes"] = json!([{"name": "data", "image": {"reference": "ghcr.io/d/e:2"}}]);
    let running = created(&applied);
    let mut again = running.clone();
    again["spec"] = applied["spec"].clone();
    assert_eq!(updated(&running, &again), running);

    again["spec"]["volumes"][0]["image"]["reference"] = json!("ghcr.io/d/e:3");
    let changed = updated(&running, &again);
    assert_eq!(changed["spec"]["volumes"][0]["image"]["reference"], "ghcr.io/d/e:3");
}
