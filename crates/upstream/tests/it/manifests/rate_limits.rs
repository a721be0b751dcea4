//! Rate limits of registries.

use std::assert_matches;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use upstream::{Phase, RegistryClient, Timeouts, UpstreamError};

use crate::support::{MANIFEST, Server, client, config, manifest, reply, repository, tag};

#[tokio::test]
async fn the_rate_limit_follows_the_registrys_headers() {
    let n_requests = AtomicUsize::new(0);
    let registry = Server::start(move |_| match n_requests.fetch_add(1, Ordering::SeqCst) {
        left @ 0..2 => manifest()
            .header("ratelimit-limit", "2;w=21600")
            .header("ratelimit-remaining", format!("{};w=21600", 1 - left)),
        _ => reply(429).header("retry-after", 120),
    })
    .await;
    let client = client(&registry.url());
    let now = Instant::now();
    assert_eq!(client.budget(&repository()).remaining(now), None);
    for left in [1, 0] {
        client.head_manifest(&repository(), &tag("v1")).await.unwrap();
        assert_eq!(client.budget(&repository()).remaining(now), Some(left));
    }
    let error = client.head_manifest(&repository(), &tag("v1")).await.unwrap_err();
    assert_matches!(error, UpstreamError::RateLimited { after: Some(after), .. } if after.as_secs() == 120);
    let blocked = client.budget(&repository()).blocked_until(now).unwrap() - now;
    assert!((119..=121).contains(&blocked.as_secs()), "{blocked:?}");
}

#[tokio::test]
async fn requests_wait_for_a_rate_limit_unless_the_caller_has_a_fallback() {
    let n_requests = AtomicUsize::new(0);
    let registry = Server::start(move |_| match n_requests.fetch_add(1, Ordering::SeqCst) {
        0 | 2 => reply(429),
        _ => manifest(),
    })
    .await;
    let client = client(&registry.url());
    let found = client.get_manifest(&repository(), &tag("v1")).await.unwrap();
    assert_eq!((found.bytes().as_ref(), registry.requests().len()), (MANIFEST, 2));
    let timeouts = client.timeouts();
    let hasty = client.with_timeouts(Timeouts {
        retry: timeouts.retry.without_rate_limits(),
        ..timeouts.clone()
    });
    let error = hasty.get_manifest(&repository(), &tag("v1")).await.unwrap_err();
    assert_matches!(error, UpstreamError::RateLimited { after: None, .. });
    assert_eq!(registry.requests().len(), 3);
}

#[tokio::test]
async fn requests_of_clients_wait_until_the_known_end_of_a_rate_limit() {
    let n_requests = AtomicUsize::new(0);
    let registry = Server::start(move |_| match n_requests.fetch_add(1, Ordering::SeqCst) % 2 {
        0 => reply(429).header("retry-after", 1),
        _ => manifest(),
    })
    .await;
    let mut config = config(&registry.url());
    config.timeouts.retry.rate_limit_max = Duration::from_millis(500);
    let client = RegistryClient::of(config);
    client.get_manifest(&repository(), &tag("v1")).await.unwrap();
    let timeouts = client.timeouts();
    let background = client.with_timeouts(Timeouts {
        retry: timeouts.retry.without_long_waits(),
        ..timeouts.clone()
    });
    let error = background.get_manifest(&repository(), &tag("v1")).await.unwrap_err();
    assert_matches!(error, UpstreamError::RateLimited { .. });
}

#[tokio::test]
async fn a_lasting_rate_limit_is_a_timeout_and_a_long_one_fails_immediately() {
    let table = [(("x-none", "-"), true), (("ratelimit-remaining", "0;w=21600"), false)];
    for ((name, value), waits) in table {
        let registry = Server::start(move |_| reply(429).header(name, value)).await;
        let mut config = config(&registry.url());
        // The first pause is up to a second, and the first request may take as long on a busy machine.
        config.timeouts.retry.rate_limit_max = Duration::from_secs(3);
        let client = RegistryClient::of(config);
        let error = client.get_manifest(&repository(), &tag("v1")).await.unwrap_err();
        let is_timeout = matches!(
            error,
            UpstreamError::Timeout {
                phase: Phase::RateLimit,
                ..
            }
        );
        assert_eq!((is_timeout, registry.requests().len() > 1), (waits, waits), "{error}");
    }
}
