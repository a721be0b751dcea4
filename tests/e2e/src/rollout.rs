//! A rollout: many Kubernetes nodes pull one large layer through their proxies at the same time.

mod cache;
mod pulls;
mod worker;

use std::sync::mpsc;
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::Result;
use testkit::Image;

pub use cache::{Cache, CacheOptions, write_keys};
pub use pulls::ImagePull;
pub use worker::{Worker, WorkerSettings};

/// The host of the source registry in image names.
pub const SOURCE_HOST: &str = "registry.test";

/// What goes wrong with a worker after a third of the layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerFault {
    /// Its proxy is killed.
    Dies,
    /// Its proxy is paused, and keeps its connections.
    Hangs,
    /// Its content store gets wrong bytes, which its proxy sends to other proxies.
    Lies,
    /// Its runtime cancels the pull.
    Cancels,
}

/// One pull of the largest layer of an image on each worker.
#[derive(Clone, Copy, Debug)]
pub struct Rollout<'a> {
    pub image: &'a Image,
    /// The rate at which a worker's runtime takes the layer.
    pub bytes_per_second: u64,
    /// The pause between the starts of two workers.
    pub stagger: Duration,
    /// The `Authorization` header of the pulls.
    pub login: Option<&'a str>,
    /// The faults, by the position of their worker.
    pub faults: &'a [(usize, PeerFault)],
}

/// The result of a rollout in which every worker without a fault got the right bytes.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The durations of their pulls.
    pub times: Vec<Duration>,
    /// The bytes that the faulty workers had sent to other workers before their faults.
    pub sent_by_faulty: u64,
}

impl Rollout<'_> {
    /// Runs the pulls, and repairs the faulty workers afterwards.
    ///
    /// # Errors
    /// If a worker without a fault gets an error or a wrong byte.
    ///
    /// # Panics
    /// If a pull does.
    pub fn run(&self, workers: &[Worker]) -> Result<Outcome> {
        let fault_of = |position| {
            self.faults
                .iter()
                .find(|(at, _)| *at == position)
                .map(|(_, fault)| *fault)
        };
        let pulls: Vec<_> = thread::scope(|scope| {
            let start = |(position, worker): (usize, _)| {
                let (has_begun, begun) = mpsc::channel::<()>();
                let pull = scope.spawn(move || Worker::pull(worker, self, fault_of(position), has_begun));
                // Otherwise a later worker may overtake the faulty one, which then has no child.
                if position == 0 && fault_of(0).is_some() {
                    begun.recv().ok();
                }
                sleep(self.stagger);
                pull
            };
            let pulls: Vec<_> = workers.iter().enumerate().map(start).collect();
            pulls
                .into_iter()
                .map(|pull| pull.join().expect("a pull does not panic"))
                .collect()
        });
        self.faults
            .iter()
            .try_for_each(|(position, _)| workers[*position].repair())?;
        let mut outcome = Outcome::default();
        for pull in pulls {
            match pull? {
                worker::Pull::Complete(time) => outcome.times.push(time),
                worker::Pull::Faulty { sent_bytes } => outcome.sent_by_faulty += sent_bytes,
            }
        }
        Ok(outcome)
    }
}
