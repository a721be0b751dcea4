use super::*;

/// A cluster in which the status that was planned has been written.
fn after_write(cluster: Cluster) -> Cluster {
    let status = cluster.status("i").unwrap().0;
    cluster.image_with("i", "nginx", |object| object.status = Some(status))
}

fn with(state: ImageState) -> Cluster {
    Cluster::new().pod("p", "nginx").image("i", "nginx").with_state(state)
}

fn condition<'a>(status: &'a CachedImageStatus, kind: &str) -> (&'a str, &'a str) {
    let found = status.conditions.iter().find(|one| one.type_ == kind).unwrap();
    (found.status.as_str(), found.reason.as_str())
}

#[test]
fn phases_are_those_of_v1() {
    let table = [
        (ImagePhase::Known, "Synchronizing", false),
        (ImagePhase::Filling, "Pulling", false),
        (ImagePhase::Complete, "Synchronizing", true),
        (ImagePhase::Ready, "Ready", true),
        (ImagePhase::Lost, "Pulling", false),
        (ImagePhase::Failed, "ErrImagePull", false),
    ];
    for (phase, expected, cached) in table {
        let status = with(image_state(phase)).status("i").unwrap().0;
        assert_eq!(
            (status.phase.as_deref(), status.is_cached),
            (Some(expected), Some(cached)),
            "{phase:?}"
        );
    }
}

#[test]
fn status_of_a_ready_image_is_complete() {
    let (status, reasons) = with(image_state(ImagePhase::Ready)).status("i").unwrap();
    assert_eq!(status.digest, Some("a".repeat(64)), "hexadecimal, as in v1");
    assert_eq!((status.up_to_date, status.available_upstream), (Some(true), Some(true)));
    assert_eq!(status.used_by.as_ref().unwrap().count, 1);
    assert_eq!(status.used_by.as_ref().unwrap().pods[0].namespaced_name, "n/p");
    assert_eq!(status.copies.as_deref(), Some("3/3"));
    assert_eq!(condition(&status, "Ready"), ("True", "Ready"));
    assert_eq!(condition(&status, "Cached"), ("True", "Cached"));
    assert_eq!(condition(&status, "UpToDate"), ("True", "UpToDate"));
    assert_eq!(reasons, ["Cached", "Serving"]);
}

#[test]
fn unchanged_status_is_not_written_again() {
    let cluster = after_write(with(image_state(ImagePhase::Ready)));
    assert_eq!(cluster.status("i"), None);
}

#[test]
fn check_times_alone_are_written_every_ten_minutes() {
    let cluster = after_write(with(image_state(ImagePhase::Ready)));
    let later = |seconds: u64| {
        let state = image_state(ImagePhase::Ready);
        ImageState {
            checked_at_ms: state.checked_at_ms + seconds * 1000,
            ..state
        }
    };
    let cluster = cluster.with_state(later(599));
    assert_eq!(cluster.status("i"), None);
    assert!(cluster.with_state(later(600)).status("i").is_some());
}

#[test]
fn changed_pods_alone_are_written_once_a_minute() {
    let mut cluster = after_write(with(image_state(ImagePhase::Ready)));
    let written_ago = |cluster: &mut Cluster, seconds: i64| {
        cluster
            .0
            .status_written_at
            .insert("i".to_owned(), now() - seconds.seconds());
    };
    written_ago(&mut cluster, 59);
    let mut cluster = cluster.pod("q", "nginx");
    assert_eq!(cluster.status("i"), None);
    written_ago(&mut cluster, 60);
    assert_eq!(cluster.status("i").unwrap().0.used_by.unwrap().count, 2);
    // Any other change is written at once, and so is the removal of the last pod.
    written_ago(&mut cluster, 1);
    assert!(cluster.status("i").is_none());
    for name in ["p", "q"] {
        let key = PodKey::new("n", name);
        cluster.0.apply(Change::Pod(WatchEvent::Deleted(key)));
    }
    assert_eq!(cluster.status("i").unwrap().0.used_by.unwrap().count, 0);
}

// In v1, after the cache was wiped, the object still said that the image was cached.
#[test]
fn lost_content_shows_at_once() {
    let cluster = after_write(with(image_state(ImagePhase::Ready)));
    let (status, reasons) = cluster.with_state(image_state(ImagePhase::Lost)).status("i").unwrap();
    assert_eq!(
        (status.phase.as_deref(), status.is_cached),
        (Some("Pulling"), Some(false))
    );
    assert_eq!(condition(&status, "Ready"), ("False", "Lost"));
    assert_eq!(reasons, ["Caching", "Lost"]);

    let mut cluster = after_write(with(image_state(ImagePhase::Ready)));
    cluster.0.apply(Change::ImageStates(ImageChanges {
        from_beginning: true,
        synced: true,
        ..ImageChanges::default()
    }));
    let status = cluster.status("i").unwrap().0;
    assert_eq!(
        (status.phase.as_deref(), status.is_cached),
        (Some("Synchronizing"), Some(false))
    );
}

#[test]
fn status_stays_while_the_cache_does_not_respond() {
    let mut cluster = after_write(with(image_state(ImagePhase::Ready)));
    cluster.0.apply(Change::ImageStates(ImageChanges {
        from_beginning: true,
        synced: false,
        ..ImageChanges::default()
    }));
    assert_eq!(cluster.status("i"), None);
}

#[test]
fn status_stays_until_the_cache_has_reported_all_images() {
    let mut cluster = after_write(with(image_state(ImagePhase::Ready)));
    cluster.0.image_states = crate::state::ImageStates::default();
    assert_eq!(cluster.status("i"), None);
    let status = Cluster::new()
        .pod("p", "nginx")
        .image("i", "nginx")
        .status("i")
        .unwrap()
        .0;
    assert_eq!(
        (status.phase.as_deref(), status.is_cached),
        (Some("Synchronizing"), Some(false))
    );
}

#[test]
fn status_of_a_stale_tag_names_its_digest_and_the_error() {
    let cluster = after_write(with(image_state(ImagePhase::Ready)));
    let stale = ImageState {
        stale: true,
        error: "connection refused".to_owned(),
        ..image_state(ImagePhase::Ready)
    };
    let (status, notices) = cluster.with_state(stale).status_and_events("i").unwrap();
    assert_eq!(status.available_upstream, Some(false));
    assert_eq!(condition(&status, "UpToDate"), ("Unknown", "SourceUnavailable"));
    assert_eq!(condition(&status, "Ready"), ("True", "Ready"), "it is still served");
    let digest = image_state(ImagePhase::Ready).digest;
    let text = format!("{NGINX} serves {digest}, which may be stale: connection refused");
    assert_eq!(notices, [Notice::warning("ServingStale", text)]);
}

#[test]
fn event_reports_each_change_of_a_tags_digest() {
    let cluster = after_write(with(image_state(ImagePhase::Ready)));
    let moved = format!("sha256:{}", "b".repeat(64));
    let state = ImageState {
        digest: moved.clone(),
        source_digest: moved.clone(),
        ..image_state(ImagePhase::Ready)
    };
    let (_, notices) = cluster.with_state(state).status_and_events("i").unwrap();
    assert_eq!(notices, [Notice::normal("Serving", format!("{NGINX} serves {moved}"))]);
}

#[test]
fn transition_time_of_a_condition_is_its_last_change() {
    let cluster = after_write(with(image_state(ImagePhase::Complete)));
    let later = now() + 1.hour();
    let actions = plan_all(&cluster.with_state(image_state(ImagePhase::Ready)).0, &policy(), later).actions;
    let status = actions.into_iter().find_map(|action| match action {
        Action::ImageStatus { status, .. } => Some(status),
        _ => None,
    });
    let conditions = status.unwrap().conditions;
    let since = |kind: &str| {
        conditions
            .iter()
            .find(|one| one.type_ == kind)
            .unwrap()
            .last_transition_time
            .0
    };
    assert_eq!((since("Ready"), since("Cached")), (later, now()));
}

#[test]
fn status_reports_an_invalid_image_reference() {
    let status = Cluster::new().image("i", "NOT AN IMAGE").status("i").unwrap().0;
    assert_eq!(status.phase.as_deref(), Some("ErrImagePull"));
    assert_eq!(condition(&status, "Ready"), ("False", "InvalidImage"));
}

#[test]
fn status_and_event_of_a_failed_pull_contain_the_error() {
    let failed = ImageState {
        error: "no such\ntag".to_owned(),
        digest: String::new(),
        ..image_state(ImagePhase::Failed)
    };
    let cluster = with(failed);
    let (status, reasons) = cluster.status("i").unwrap();
    assert_eq!(reasons, ["CacheFailed"]);
    assert_eq!(condition(&status, "Ready"), ("False", "ErrImagePull"));
    let message = &status
        .conditions
        .iter()
        .find(|one| one.type_ == "Ready")
        .unwrap()
        .message;
    assert_eq!(
        message, "no such tag; if a node still has it, see kubectl kuik rescue",
        "on one line"
    );
}

#[test]
fn repository_status_summarises_its_images() {
    let repository = |phases: &[&str]| {
        let mut cluster = Cluster::new().repository("r", "docker.io/library/nginx");
        for (n, phase) in phases.iter().enumerate() {
            cluster = cluster.image_with(&format!("i{n}"), &format!("nginx:{n}"), |object| {
                let phase = Some((*phase).to_owned());
                object.status = Some(CachedImageStatus {
                    phase,
                    ..CachedImageStatus::default()
                });
            });
        }
        let status = cluster.plan().into_iter().find_map(|action| match action {
            Action::RepositoryStatus { status, .. } => Some(status),
            _ => None,
        });
        let status = status.unwrap();
        (
            status.images.unwrap(),
            status.phase.clone().unwrap(),
            status.conditions[0].reason.clone(),
        )
    };
    assert_eq!(repository(&[]), (0, "Ready".to_owned(), "UpToDate".to_owned()));
    assert_eq!(
        repository(&["Ready", "Pulling"]),
        (2, "Pulling".to_owned(), "Pulling".to_owned())
    );
    let failed = "ErrImagePull".to_owned();
    assert_eq!(repository(&["Ready", "ErrImagePull"]), (2, failed.clone(), failed));
}

#[test]
fn repository_status_names_invalid_settings() {
    let status = |interval: &str, filter: &str| {
        let spec = RepositorySpec {
            name: "docker.io/library/nginx".to_owned(),
            update_interval: Some(interval.to_owned()),
            update_filters: vec![filter.to_owned()],
            ..RepositorySpec::default()
        };
        let mut cluster = Cluster::new();
        cluster.0.apply(Change::Repository(WatchEvent::Changed(
            "r".to_owned(),
            Repository::new("r", spec),
        )));
        let status = cluster.plan().into_iter().find_map(|action| match action {
            Action::RepositoryStatus { status, .. } => Some(*status),
            _ => None,
        });
        status.unwrap()
    };
    let right = status("1h", ":1");
    assert_eq!(
        (right.phase.as_deref(), right.conditions[0].status.as_str()),
        (Some("Ready"), "True")
    );
    for (interval, filter, said) in [
        ("1d", ":1", "spec.updateInterval: \"1d\""),
        ("0s", ":1", "spec.updateInterval: \"0s\""),
        ("1h", "(", "spec.updateFilters: \"(\""),
    ] {
        let wrong = status(interval, filter);
        let ready = &wrong.conditions[0];
        assert_eq!((ready.status.as_str(), ready.reason.as_str()), ("False", "InvalidSpec"));
        assert_eq!(wrong.phase.as_deref(), Some("InvalidSpec"));
        assert!(ready.message.contains(said), "{}", ready.message);
    }
}

#[test]
fn event_reports_each_new_phase_of_a_repository() {
    let mut object = Repository::new("r", RepositorySpec::default());
    let mut events_for = |phase: &str, filter: &str, deleted: bool| {
        object.spec.update_filters = vec![filter.to_owned()];
        object.spec.name = "docker.io/library/nginx".to_owned();
        object.metadata.deletion_timestamp = deleted.then(|| Time(now()));
        let phase = Some(phase.to_owned());
        let status = CachedImageStatus {
            phase,
            ..CachedImageStatus::default()
        };
        let mut cluster = Cluster::new().image_with("i", "nginx", |object| object.status = Some(status));
        cluster
            .0
            .apply(Change::Repository(WatchEvent::Changed("r".to_owned(), object.clone())));
        let written = cluster.plan().into_iter().find_map(|action| match action {
            Action::RepositoryStatus { status, notices, .. } => Some((*status, notices)),
            _ => None,
        });
        let (status, notices) = written?;
        object.status = Some(status);
        let reasons = notices.into_iter().map(|notice| (notice.warning, notice.reason));
        Some(reasons.collect::<Vec<_>>())
    };
    assert_eq!(events_for("Pulling", ".", false), Some(vec![]));
    assert_eq!(events_for("Ready", ".", false), Some(vec![(false, "UpToDate")]));
    assert_eq!(events_for("Ready", ".", false), None);
    for wrong in ["(", "["] {
        assert_eq!(
            events_for("Ready", wrong, false),
            Some(vec![(true, "InvalidSpec")]),
            "{wrong}"
        );
    }
    assert_eq!(
        events_for("ErrImagePull", ".", false),
        Some(vec![]),
        "its images report it"
    );
    assert_eq!(events_for("Ready", ".", true), Some(vec![(false, "Terminating")]));
}

#[test]
fn lost_image_is_told_apart_from_an_outage() {
    let stale = |reason: &str| ImageState {
        stale: true,
        only_copy_reason: reason.to_owned(),
        ..image_state(ImagePhase::Ready)
    };
    let outage = after_write(with(stale("")));
    let (status, events) = after_write(with(stale("")))
        .with_state(stale("GoneAtSource"))
        .status("i")
        .unwrap();
    assert_eq!(condition(&status, "OnlyCopy"), ("True", "GoneAtSource"));
    assert_eq!(condition(&status, "UpToDate"), ("Unknown", "GoneAtSource"));
    assert_eq!(
        (condition(&status, "Ready"), events),
        (("True", "Ready"), vec!["GoneAtSource"])
    );
    assert_eq!(
        outage.0.images.get("i").unwrap().status.as_ref().unwrap().only_copy(),
        None
    );

    let back = after_write(with(stale("RefusedBySource"))).with_state(image_state(ImagePhase::Ready));
    let (status, events) = back.status("i").unwrap();
    assert_eq!((status.only_copy(), events), (None, vec!["Serving", "BackAtSource"]));
}

#[test]
fn cool_down_says_until_when_the_new_image_is_held_back() {
    let ruled = ImageState {
        cool_down: "1d".to_owned(),
        ..image_state(ImagePhase::Ready)
    };
    let moved = ImageState {
        source_digest: "sha256:bad".to_owned(),
        held_back: true,
        held_back_until_ms: 1_790_086_400_000,
        ..ruled.clone()
    };
    let (overdue, _) = with(ImageState {
        overdue: true,
        ..moved.clone()
    })
    .status("i")
    .unwrap();
    assert_eq!(condition(&overdue, "UpToDate"), ("False", "CoolDownOverdue"));
    let (status, events) = after_write(with(ruled)).with_state(moved).status("i").unwrap();
    assert_eq!(
        (condition(&status, "UpToDate"), events),
        (("False", "CoolingDown"), vec!["CoolingDown"])
    );
    assert!(
        status.conditions[2].message.ends_with("after 2026-09-22T14:13:20Z"),
        "{status:?}"
    );
}

#[test]
fn history_that_an_old_crd_drops_is_not_written_all_the_time() {
    let cluster = with(ImageState {
        frozen: true,
        ..image_state(ImagePhase::Ready)
    });
    let pruned = CachedImageStatus {
        tag: None,
        ..cluster.status("i").unwrap().0
    };
    let mut cluster = cluster.image_with("i", "nginx", |object| object.status = Some(pruned));
    assert!(cluster.status("i").is_some());
    cluster.0.status_written_at.insert("i".to_owned(), now());
    assert_eq!(cluster.status("i"), None);
}
