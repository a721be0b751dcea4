//! Which mirrors are asked after the source has refused an image.

use super::*;

#[tokio::test]
async fn mirrors_replace_an_outage_that_refuses_but_no_decision_about_an_image() {
    // The status, whether all requests get it, and whether the repository is public; then whether a mirror of the
    // registry delivers, and whether a mirror of a prefix does.
    for case @ (status, is_for_all, is_public, expected) in [
        (401, true, true, [true, true]),
        (403, true, true, [true, true]),
        (404, true, true, [true, true]),
        (401, true, false, [false, true]),
        (404, false, true, [false, true]),
        (404, false, false, [false, true]),
        (403, false, true, [false, false]),
        (503, true, true, [true, false]),
        (412, true, true, [false, false]),
        (451, true, true, [false, false]),
    ] {
        let world = World::start(10).await;
        let on = if is_for_all { On::everything() } else { On::manifests() };
        world.source.fault(on, Fault::Status(status));
        let of_prefix = "source.test/team/*=archive.test/hub/team/*".to_owned();
        for (mirror, delivers) in [world.second.url(), of_prefix].into_iter().zip(expected) {
            let mut settings = settings(&world.source.url(), &[mirror]);
            settings.hosts.entry("archive.test".to_owned()).or_default().url = Some(world.first.url());
            let policy = Policy {
                is_public,
                ..Policy::default()
            };
            let client = RegistryClient::of(settings.load().unwrap()).with_mirrors(Arc::new(policy));
            let n_before = world.n_mirror_requests();
            let fetched = client.get_manifest(&app(), &tag("1")).await;
            assert_eq!(
                fetched.is_ok_and(|fetched| fetched.is_from_mirror()),
                delivers,
                "{case:?}"
            );
            assert_eq!(world.n_mirror_requests() > n_before, delivers, "{case:?}");
        }
    }
}

#[tokio::test]
async fn refusal_by_policy_advises_no_credentials() {
    let world = World::start(10).await;
    world.source.fault(On::manifests(), Fault::Status(412));
    let diagnosis = world.manifest().await.unwrap_err().diagnosis();
    assert!(
        diagnosis.text.contains("by policy") && diagnosis.kind.is_none(),
        "{diagnosis:?}"
    );
}
