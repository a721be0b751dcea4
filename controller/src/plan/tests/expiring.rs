use proptest::prelude::*;

use proto::v1::OfferImagesReply;

use super::*;
use crate::kubernetes::events::Notice;

impl Cluster {
    /// Answers an offer as the cache does.
    fn approve(&mut self, expire: &[&str], evict: &[&str]) {
        let full = |names: &[&str]| {
            names
                .iter()
                .map(|name| format!("docker.io/library/{name}:latest"))
                .collect()
        };
        let (expire, evict) = (full(expire), full(evict));
        self.0.apply(Change::Approvals(OfferImagesReply { expire, evict }));
    }

    fn deletion_notices(&mut self) -> Vec<Notice> {
        let touched = self.0.take_touched();
        let actions = plan(&self.0, &policy(), touched, now()).actions.into_iter();
        let notices = actions.filter_map(|action| match action {
            Action::DeleteImage { notice, .. } => Some(notice),
            _ => None,
        });
        notices.collect()
    }
}

#[test]
fn images_expire_after_being_unused_for_the_delay() {
    assert!(
        Cluster::new()
            .image_with("i", "nginx", unused_for(29))
            .deleted()
            .is_empty()
    );
    assert_eq!(Cluster::new().image_with("i", "nginx", unused_for(30)).deleted(), ["i"]);
}

// A typo in a pod that was corrected a minute later.
#[test]
fn an_image_that_could_never_be_fetched_expires_after_a_day() {
    let failed = || image_state(ImagePhase::Failed);
    let unused = |days| Cluster::new().image_with("i", "nginx", unused_for(days));
    assert_eq!(unused(1).with_state(failed()).deleted(), ["i"]);
    let (status, _) = unused(0).with_state(failed()).status("i").unwrap();
    assert_eq!(status.expires_at, Some(Time(now() + 24.hours())));
    let was_whole = ImageState {
        completed_at_ms: 1,
        ..failed()
    };
    for kept in [
        was_whole,
        image_state(ImagePhase::Ready),
        image_state(ImagePhase::Filling),
    ] {
        assert!(unused(29).with_state(kept.clone()).deleted().is_empty(), "{kept:?}");
    }
    let used = unused(1).with_state(failed()).pod("p", "nginx");
    assert!(used.deleted().is_empty(), "the status must show why the pod waits");
}

#[test]
fn recorded_failure_does_not_expire_an_image_before_the_cache_confirms_it() {
    let failed = |object: &mut CachedImage| {
        unused_for(99)(object);
        object.status.as_mut().unwrap().phase = Some("ErrImagePull".to_owned());
    };
    let mut cluster = Cluster::new().image_with("i", "nginx", failed);
    cluster.0.image_states = crate::state::ImageStates::default();
    assert!(cluster.deleted().is_empty());
}

#[test]
fn nothing_expires_before_all_pods_are_known() {
    assert!(
        Cluster::without_pods()
            .image_with("i", "nginx", unused_for(99))
            .deleted()
            .is_empty()
    );
}

#[test]
fn a_retained_image_never_expires() {
    let cluster = Cluster::new().image_with("i", "nginx", |object| {
        unused_for(99)(object);
        object.spec.retain = Some(true);
    });
    assert_eq!(cluster.status("i").unwrap().0.expires_at, None);
    assert!(cluster.deleted().is_empty());
}

#[test]
fn a_frozen_tag_never_expires() {
    let cluster = Cluster::new().image_with("i", "nginx", |object| {
        unused_for(99)(object);
        object.status.as_mut().unwrap().tag = serde_json::from_str(r#"{"frozen": true}"#).unwrap();
    });
    assert!(cluster.deleted().is_empty());
}

// Usually an image that was cached before anyone used it.
#[test]
fn images_no_longer_retained_are_kept_for_the_full_delay() {
    let retained = |object: &mut CachedImage| {
        unused_for(99)(object);
        object.spec.retain = Some(true);
    };
    let (written, _) = Cluster::new().image_with("i", "nginx", retained).status("i").unwrap();
    let cluster = Cluster::new().image_with("i", "nginx", |object| object.status = Some(written));
    let (status, _) = cluster.status("i").unwrap();
    assert!(cluster.deleted().is_empty());
    assert_eq!(status.expires_at, Some(Time(now() + (30 * 24).hours())));
}

// In v1, a date that had passed unnoticed deleted an image that was in use or retained.
#[test]
fn a_used_image_never_expires_whatever_date_its_object_holds() {
    let past = |object: &mut CachedImage| {
        unused_for(99)(object);
        object.spec.expires_at = Some(Time(now() - 48.hours()));
    };
    let used = Cluster::new().image_with("i", "nginx", past).pod("p", "nginx");
    let (status, _) = used.status("i").unwrap();
    assert!(used.deleted().is_empty());
    assert_eq!((status.expires_at, status.unused_since), (None, None));
    let retained = Cluster::new().image_with("i", "nginx", |object| {
        past(object);
        object.spec.retain = Some(true);
    });
    assert!(retained.deleted().is_empty());
}

// In v1, the controller wrote spec.expiresAt, and users who applied the object removed it again.
#[test]
fn expiry_date_is_written_to_the_status_and_never_to_the_spec() {
    let cluster = Cluster::new().image("i", "nginx");
    let (status, reasons) = cluster.status("i").unwrap();
    assert_eq!(status.expires_at, Some(Time(now() + (30 * 24).hours())));
    assert_eq!(status.unused_since, Some(Time(now())));
    assert!(reasons.contains(&"Expiring"));
}

#[test]
fn expiry_date_set_by_a_user_applies_once_the_image_is_unused() {
    let dated = |hours: i64| {
        Cluster::new().image_with("i", "nginx", move |object| {
            unused_for(1)(object);
            object.spec.expires_at = Some(Time(now() + hours.hours()));
        })
    };
    assert_eq!(dated(-1).deleted(), ["i"]);
    assert!(dated(1).deleted().is_empty());
    assert_eq!(dated(1).status("i").unwrap().0.expires_at, Some(Time(now() + 1.hour())));
    let before_it_was_unused = dated(-48);
    assert!(before_it_was_unused.deleted().is_empty(), "left over from v1");
}

/// A cluster with images that have been unused for 1, 2, 3, … hours.
fn unused_for_hours(n_images: i64) -> Cluster {
    (1..=n_images).fold(Cluster::new(), |cluster, hours| {
        cluster.image_with(&format!("unused-{hours:03}"), &format!("app-{hours}"), |object| {
            let since = Some(Time(now() - hours.hours()));
            object.status.get_or_insert_default().unused_since = since;
        })
    })
}

#[test]
fn expired_image_stays_until_the_cache_has_asked_its_registry() {
    let cluster = Cluster::new().image_with("i", "nginx", unused_for(31));
    let status = cluster.status("i").unwrap().0;
    let mut cluster = cluster.image_with("i", "nginx", |object| object.status = Some(status));
    assert!(cluster.0.offer(now()).unwrap().images[0].expired);
    cluster.approve(&[], &[]);
    assert!(cluster.deletion_notices().is_empty());
    cluster.approve(&["nginx"], &[]);
    assert_eq!(cluster.deletion_notices()[0].reason, "Expired");
    cluster.approve(&[], &[]);
    assert!(cluster.deleted().is_empty(), "the approval has lapsed");
}

/// Adds `nginx` as an only copy that has been unused for 20 days.
fn with_only_copy(cluster: Cluster) -> Cluster {
    let gone = ImageState {
        only_copy_reason: "GoneAtSource".to_owned(),
        ..image_state(ImagePhase::Ready)
    };
    let cluster = cluster.image_with("gone", "nginx", unused_for(20)).with_state(gone);
    let status = cluster.status("gone").unwrap().0;
    cluster.image_with("gone", "nginx", |object| object.status = Some(status))
}

#[test]
fn oldest_images_are_offered_first_and_only_copies_last() {
    let mut cluster = with_only_copy(unused_for_hours(2));
    let offered = cluster.0.offer(now()).unwrap().images;
    let hours: Vec<u64> = offered.iter().map(|image| image.unused_seconds / 3600).collect();
    assert_eq!(hours, [2, 1, 20 * 24]);

    cluster.0.take_touched();
    cluster.approve(&[], &["app-2", "nginx"]);
    let notices = cluster.deletion_notices();
    let reasons: Vec<&str> = notices.iter().map(|notice| notice.reason).collect();
    assert_eq!(reasons, ["Expired", "OnlyCopyEvicted"]);
    assert!(notices[0].text.contains("disks are full"), "{}", notices[0].text);
}

#[test]
fn full_offer_has_images_of_every_registry_and_no_only_copy() {
    let mut cluster = with_only_copy(Cluster::new().image_with("i", "redis", unused_for(1)));
    for number in 0..proto::OFFERED_IMAGES_MAX {
        let name = format!("build-{number}");
        let mut object = CachedImage::new(&name, CachedImageSpec::default());
        object.spec.source_image = format!("retired.test/app:{number}");
        unused_for(40)(&mut object);
        cluster.0.apply(Change::Image(WatchEvent::Changed(name, object)));
    }
    let offered = cluster.0.offer(now()).unwrap().images;
    assert_eq!(offered.len(), proto::OFFERED_IMAGES_MAX);
    let is_offered = |name: &str| offered.iter().any(|image| image.reference.contains(name));
    assert_eq!(["redis", "nginx"].map(is_offered), [true, false]);
}

#[test]
fn only_images_unused_for_ten_minutes_are_evicted() {
    let minutes = |minutes: i64| {
        let mut cluster = Cluster::new().image_with("i", "nginx", |object| {
            let since = Some(Time(now() - minutes.minutes()));
            object.status.get_or_insert_default().unused_since = since;
        });
        cluster.approve(&[], &["nginx"]);
        (cluster.0.offer(now()).unwrap().images.len(), cluster.deleted().len())
    };
    assert_eq!((minutes(9), minutes(10)), ((0, 0), (1, 1)));
}

proptest! {
    #[test]
    fn used_retained_or_unknown_images_are_never_deleted(
        used in any::<bool>(),
        retain in any::<Option<bool>>(),
        synced in any::<bool>(),
        unused_days in 0_i64..100,
        spec_hours in proptest::option::of(-2000_i64..2000),
        needs_space in any::<bool>(),
    ) {
        let cluster = if synced { Cluster::new() } else { Cluster::without_pods() };
        let cluster = cluster.image_with("i", "nginx", |object| {
            unused_for(unused_days)(object);
            object.spec.retain = retain;
            object.spec.expires_at = spec_hours.map(|hours| Time(now() + hours.hours()));
        });
        let mut cluster = if used { cluster.pod("p", "nginx") } else { cluster };
        cluster.approve(&["nginx"], if needs_space { &["nginx"] } else { &[] });
        if used || retain == Some(true) || !synced {
            prop_assert!(cluster.deleted().is_empty());
        }
    }
}
