//! What happened during a run with faults. All times are seconds since its start.

use serde::Serialize;

/// The observations of a run.
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    pub faults: Vec<Fault>,
    pub pulls: Vec<Pull>,
    /// The changes of the leader, in order.
    pub leaders: Vec<Leader>,
    pub pods: Vec<PodStart>,
}

/// A fault that was injected.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Fault {
    pub name: String,
    #[serde(rename = "began_seconds")]
    pub began: f64,
    /// When the cluster was whole again; `None` if it never was.
    #[serde(rename = "recovered_seconds")]
    pub recovered: Option<f64>,
    /// How the run knows that the fault happened.
    pub evidence: String,
}

/// A pull of a complete image.
#[derive(Clone, Debug, PartialEq)]
pub struct Pull {
    pub began: f64,
    pub ended: f64,
    /// The cause and the error of a pull that failed.
    pub failure: Option<(Cause, String)>,
}

/// Why a pull failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    WrongBytes,
    Unexplained,
    ReplicasDown,
    ProxyDown,
    NotCached,
    SourceFails,
}

/// The leader from a time on.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Leader {
    #[serde(rename = "since_seconds")]
    pub since: f64,
    /// `None` while no leader was seen.
    pub name: Option<String>,
}

/// The start of a real pod.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct PodStart {
    pub node: String,
    pub image: String,
    #[serde(rename = "began_seconds")]
    pub began: f64,
    #[serde(rename = "ended_seconds")]
    pub ended: f64,
    /// Whether its container ran.
    pub started: bool,
    /// Whether the pod was not rewritten, although its runtime has no mirror.
    pub bypassed_cache: bool,
    /// The last error that the kubelet or the API server reported.
    pub error: Option<String>,
}

impl Timeline {
    /// Records the current leader.
    pub fn note_leader(&mut self, since: f64, name: Option<String>) {
        if self.leaders.last().is_none_or(|last| last.name != name) {
            self.leaders.push(Leader { since, name });
        }
    }

    /// Returns the time of the last event.
    pub fn end(&self) -> f64 {
        let faults = self.faults.iter().map(|fault| fault.recovered.unwrap_or(fault.began));
        let pulls = self.pulls.iter().map(|pull| pull.ended);
        let pods = self.pods.iter().map(|pod| pod.ended);
        faults.chain(pulls).chain(pods).fold(0.0, f64::max)
    }
}

impl Fault {
    /// Whether the fault, with the recovery from it, overlaps a period.
    pub fn overlaps(&self, began: f64, ended: f64) -> bool {
        self.began <= ended && self.recovered.is_none_or(|recovered| began <= recovered)
    }
}

impl Pull {
    pub fn seconds(&self) -> f64 {
        rounded(self.ended - self.began)
    }
}

impl PodStart {
    pub fn seconds(&self) -> f64 {
        rounded(self.ended - self.began)
    }

    /// Returns what the pod's owner could notice, if anything.
    pub fn noticed(&self) -> Option<String> {
        match (&self.error, self.started) {
            (Some(error), true) => Some(format!("started after an error: {error}")),
            (Some(error), false) => Some(format!("did not start: {error}")),
            (None, false) => Some("did not start in time".to_owned()),
            (None, true) => self
                .bypassed_cache
                .then(|| "was not rewritten, and pulled from its source registry".to_owned()),
        }
    }
}

impl Cause {
    /// Whether kuik does not promise that such a pull works.
    pub fn is_expected(self) -> bool {
        !matches!(self, Self::WrongBytes | Self::Unexplained)
    }

    pub fn explanation(self) -> &'static str {
        match self {
            Self::WrongBytes => "the pull got wrong bytes",
            Self::Unexplained => "the pull should have worked",
            Self::ReplicasDown => {
                "all cache nodes with a replica were down, and the pull could not use the source registry"
            }
            Self::ProxyDown => "the node's proxy was restarting; a kubelet retries such a pull",
            Self::NotCached => "the source registry was away, and the image did not have all its replicas yet",
            Self::SourceFails => "a direct pull failed too",
        }
    }
}

/// Rounds seconds to milliseconds.
pub fn rounded(seconds: f64) -> f64 {
    (seconds * 1000.0).round() / 1000.0
}

/// Returns a duration for people: `12 ms`, `3.4 s`.
pub fn duration_text(seconds: f64) -> String {
    if seconds < 0.9995 {
        format!("{:.0} ms", seconds * 1000.0)
    } else {
        format!("{seconds:.1} s")
    }
}
