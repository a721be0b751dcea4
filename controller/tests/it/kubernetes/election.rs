//! Leader election and readiness, against a real API server.

use crate::kubernetes::support::TestCluster;
use controller::lease::Election;
use daemon::shutdown::Shutdown;
use k8s_openapi::api::coordination::v1::Lease;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn next_leader_takes_over_as_soon_as_the_leader_stops() {
    let mut cluster = TestCluster::new("lease").await;
    let first = cluster.start("first");
    let holder = async || {
        let lease = cluster.inside::<Lease>().get_opt("f-controllers").await.unwrap()?;
        lease.spec?.holder_identity
    };
    cluster
        .until("the first controller leads", async || {
            (holder().await? == "first").then_some(())
        })
        .await;
    let mut second = Election::new(
        cluster.controllers.clone(),
        &cluster.namespace,
        "f-controllers",
        "second",
    );
    let waits = tokio::time::timeout(std::time::Duration::from_secs(3), second.win()).await;
    assert!(waits.is_err(), "no other controller leads while the first one runs");
    first.begin(daemon::shutdown::Cause::Requested("the first controller stops"));
    first.run(std::time::Duration::from_secs(5)).await;
    let began = tokio::time::Instant::now();
    second.win().await;
    assert!(
        began.elapsed() < std::time::Duration::from_secs(5),
        "{:?}",
        began.elapsed()
    );
    second.release().await;
    cluster.end().await;
}

// The controllers compare their clock with this time. If it stood still, no image would ever expire.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn api_server_dates_each_renewal_of_the_lease() {
    let mut cluster = TestCluster::new("dated").await;
    cluster.start("one");
    let renewed_at = async || {
        let lease = cluster.inside::<Lease>().get_opt("f-controllers").await.unwrap()?;
        let mut managers = lease.metadata.managed_fields?.into_iter();
        let own = managers.find(|manager| manager.manager.as_deref() == Some("kube-image-keeper"))?;
        Some(own.time?.0)
    };
    let mut last = cluster.until("the lease has a time", renewed_at).await;
    for _ in 0..2 {
        let later = async || renewed_at().await.filter(|time| *time > last);
        last = cluster.until("the lease has a later time", later).await;
    }
    cluster.end().await;
}

// In v1, its health endpoints always returned 200.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn a_controller_is_ready_only_while_the_api_server_lets_it_work() {
    let mut cluster = TestCluster::new("ready").await;
    let nobody = cluster.nobody().await;
    let without_rights = cluster.start_as(nobody, "nobody", &Shutdown::new());
    assert!(!without_rights.is_ready(), "nothing is known yet");
    cluster
        .until("readiness reports the reason", async || {
            let reasons = without_rights.unready_reasons();
            (reasons.len() == 1 && reasons[0].contains("forbidden")).then_some(())
        })
        .await;
    let (leads, waits) = (Shutdown::new(), Shutdown::new());
    let leads = cluster.start_as(cluster.controllers.clone(), "leads", &leads);
    let waits = cluster.start_as(cluster.controllers.clone(), "waits", &waits);
    cluster
        .until(
            "controllers with permissions are ready, also the one that waits to lead",
            async || (leads.is_ready() && waits.is_ready()).then_some(()),
        )
        .await;
    assert!(!without_rights.is_ready());
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server"]
async fn only_one_of_many_simultaneous_candidates_leads() {
    let cluster = TestCluster::new("claims").await;
    let names = ["a", "b", "c", "d", "e", "f"];
    let claims = names.map(|name| {
        let mut election = Election::new(cluster.controllers.clone(), &cluster.namespace, "f-controllers", name);
        async move {
            tokio::time::timeout(std::time::Duration::from_secs(6), election.win())
                .await
                .is_ok()
        }
    });
    let won = futures::future::join_all(claims).await;
    assert_eq!(won.into_iter().filter(|won| *won).count(), 1);
    cluster.end().await;
}
