//! Work passes the gate of a simulated registry, on a paused clock.

use std::collections::VecDeque;

use tokio::time::sleep;

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);
const LATENCY: Duration = Duration::from_millis(20);

/// A registry that accepts `limit` requests in any `window`.
struct Registry {
    gate: Gate,
    limit: usize,
    window: Duration,
    accepted: VecDeque<Instant>,
    n_refusals: u32,
}

impl Registry {
    fn allowing(limit: usize, window: Duration) -> Self {
        Self {
            gate: Gate::default(),
            limit,
            window,
            accepted: VecDeque::new(),
            n_refusals: 0,
        }
    }

    /// Sends one request, and returns whether it was accepted.
    async fn send(&mut self, work: Work) -> bool {
        let _pass = self.gate.enter(work, None).await;
        sleep(LATENCY).await;
        let n_old = self.accepted.partition_point(|at| at.elapsed() >= self.window);
        self.accepted.drain(..n_old);
        if self.accepted.len() < self.limit {
            self.accepted.push_back(Instant::now());
            self.gate.note_response(StatusCode::OK, None);
            return true;
        }
        let after = self.window - self.accepted[0].elapsed();
        self.gate.note_response(StatusCode::TOO_MANY_REQUESTS, Some(after));
        self.n_refusals += 1;
        false
    }

    /// Sends requests until `n_requests` were accepted, and returns how long that took.
    async fn work_off(&mut self, work: Work, n_requests: usize) -> Duration {
        let began_at = Instant::now();
        for _ in 0..n_requests {
            while !self.send(work).await {}
        }
        began_at.elapsed()
    }
}

fn open(gate: &Gate, work: Work, n_passes: usize) -> Vec<Pass> {
    (0..n_passes).map_while(|_| gate.try_enter(work, None)).collect()
}

#[tokio::test(start_paused = true)]
async fn routine_work_leaves_room_for_a_pull_at_100_requests_a_minute() {
    let mut registry = Registry::allowing(100, 60 * SECOND);
    for _ in 0..20 {
        registry.work_off(Work::Routine, 100).await;
        assert!(registry.work_off(Work::Pull, 4).await < SECOND);
    }
    assert_eq!((registry.n_refusals, registry.gate.holding_limit()), (0, None));
}

#[tokio::test(start_paused = true)]
async fn routine_work_checks_10_000_images_of_ten_layers_within_a_day() {
    // An index, a manifest, a configuration and the layers.
    let n_requests = 10_000 * 13;
    let taken = Registry::allowing(1000, 60 * SECOND)
        .work_off(Work::Routine, n_requests)
        .await;
    assert!(taken < 9 * HOUR, "{taken:?}");
}

#[tokio::test(start_paused = true)]
async fn limit_is_learned_from_one_refusal_and_leaves_a_share_to_pulls() {
    for (limit, seconds) in [(30, 10), (20, 60), (100, 60), (10, 1), (600, 60)] {
        let mut registry = Registry::allowing(limit, seconds * SECOND);
        let taken = registry.work_off(Work::Request, 10 * limit).await;
        assert_eq!(registry.n_refusals, 1, "{limit} in {seconds} s");
        assert!(taken < 20 * seconds * SECOND, "{limit} in {seconds} s: {taken:?}");
        assert!(registry.gate.holding_limit().is_some());
        registry.work_off(Work::Pull, limit / 4).await;
        assert_eq!(registry.n_refusals, 1, "{limit} in {seconds} s");
        sleep(61 * SECOND).await;
        assert_eq!(registry.gate.holding_limit(), None, "nothing waits any more");
    }
}

#[tokio::test(start_paused = true)]
async fn limit_that_returns_is_remembered_for_longer() {
    let mut registry = Registry::allowing(20, 60 * SECOND);
    let taken = registry.work_off(Work::Request, 20_000).await;
    assert!(
        taken > 24 * HOUR && registry.n_refusals <= 5,
        "{} refusals",
        registry.n_refusals
    );
}

#[tokio::test(start_paused = true)]
async fn monthly_refusals_are_each_forgotten_after_an_hour() {
    let mut registry = Registry::allowing(20, 60 * SECOND);
    for _ in 0..12 {
        while registry.send(Work::Pull).await {}
        sleep(HOUR + SECOND).await;
        assert!(!registry.gate.has_rate_limit());
        sleep(30 * 24 * HOUR).await;
    }
}

#[tokio::test(start_paused = true)]
async fn refusal_of_a_pull_stops_extra_work_but_no_pull() {
    let mut registry = Registry::allowing(20, 60 * SECOND);
    while registry.send(Work::Pull).await {}
    for work in [Work::ReadAhead, Work::Download, Work::Request, Work::Routine] {
        assert!(registry.gate.try_enter(work, None).is_none(), "{work:?}");
    }
    assert_eq!(open(&registry.gate, Work::Pull, 100).len(), 100);
}

#[tokio::test(start_paused = true)]
async fn ban_of_an_hour_teaches_no_rate() {
    let gate = Gate::default();
    (0..50).for_each(|_| gate.note_response(StatusCode::OK, None));
    gate.note_response(StatusCode::TOO_MANY_REQUESTS, Some(HOUR));
    assert!(!gate.has_rate_limit());
}

#[tokio::test(start_paused = true)]
async fn outage_of_an_idle_registry_teaches_no_limit() {
    let gate = Gate::default();
    for status in [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE] {
        let _pull = open(&gate, Work::Pull, 3);
        (0..100).for_each(|_| gate.note_response(status, None));
    }
    assert_eq!(open(&gate, Work::ReadAhead, 16).len(), 16);
}

#[tokio::test(start_paused = true)]
async fn refused_connection_halves_the_connections_for_an_hour() {
    let gate = Gate::default();
    let (_pull, mut ranges) = (open(&gate, Work::Pull, 1), open(&gate, Work::ReadAhead, 7));
    while gate.is_crowded() || ranges.len() == 7 {
        gate.note_response(StatusCode::SERVICE_UNAVAILABLE, None);
        ranges.pop();
    }
    assert!(ranges.len() == 3 && !gate.settles_in().is_zero());
    ranges.clear();
    assert!(open(&gate, Work::ReadAhead, 16).is_empty(), "it pauses first");
    sleep(2 * SECOND).await;
    assert_eq!(open(&gate, Work::ReadAhead, 16).len(), 3);
    {
        let _busy = open(&gate, Work::Pull, 10);
        let n_passes = [Work::ReadAhead, Work::Download, Work::Request].map(|work| open(&gate, work, 16).len());
        assert_eq!(n_passes, [0, 1, 1]);
    }
    sleep(HOUR).await;
    assert_eq!(open(&gate, Work::ReadAhead, 16).len(), 16);
}

#[tokio::test(start_paused = true)]
async fn refusals_lower_any_number_of_connections_to_two() {
    for n_first in 4..=16 {
        let gate = Gate::default();
        let mut downloads = open(&gate, Work::Download, n_first);
        for _ in 0..4 {
            gate.note_response(StatusCode::SERVICE_UNAVAILABLE, None);
            downloads.clear();
            sleep(2 * SECOND).await;
            downloads = open(&gate, Work::Download, n_first);
        }
        assert_eq!(downloads.len(), 2, "from {n_first}");
    }
}

#[tokio::test(start_paused = true)]
async fn short_requests_run_eight_at_a_time() {
    let gate = Gate::default();
    let mut running = open(&gate, Work::Request, 100);
    assert_eq!(running.len(), 8);
    let end_one = async {
        sleep(SECOND).await;
        running.pop();
    };
    let began_at = Instant::now();
    tokio::join!(gate.enter(Work::Routine, None), end_one);
    assert_eq!(began_at.elapsed(), SECOND);
}

#[test]
fn only_successes_of_the_same_registry_refill_its_retries() {
    let gates = Gates::default();
    let [failing, healthy] = ["failing.test", "healthy.test"].map(|host| gates.of(&host.parse().unwrap()));
    let n_retries = |gate: &Gate| (0..1000).filter(|_| gate.spend_retry()).count();
    assert_eq!(n_retries(&failing), RETRIES_MAX as usize);
    healthy.refill_retry();
    assert_eq!(n_retries(&failing), 0);
    failing.refill_retry();
    assert_eq!([&failing, &healthy].map(n_retries), [1, RETRIES_MAX as usize]);
}

#[test]
fn number_of_registries_is_limited() {
    let gates = Gates::default();
    for index in 0..HOSTS_MAX.get() + 10 {
        gates.of(&format!("h{index}.example").parse().unwrap());
    }
    assert_eq!(gates.all().len(), HOSTS_MAX.get());
}
