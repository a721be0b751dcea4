//! Logs and metrics of a process.
//!
//! Logs go to standard error, as text or JSON. `KUIK_LOG` filters them by target and level (`info,proxy=debug`),
//! without the regular expressions of tracing's larger filter, which need more memory than the rest of an idle proxy.
//! Metrics are Prometheus histograms, counters and gauges, which the admin endpoint returns.

mod help;

use std::io::IsTerminal;
use std::panic::PanicHookInfo;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{ParseError, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};

use crate::task::TaskSet;
pub use help::{HELP, help_texts};

/// The environment variable for the log filter: levels per target, `info` by default.
pub const LOG_ENV: &str = "KUIK_LOG";
/// The environment variable for the log format: `text` (the default) or `json`.
pub const LOG_FORMAT_ENV: &str = "KUIK_LOG_FORMAT";

/// Minimum levels of libraries with many messages, unless the filter names them. Openraft logs a warning several times
/// a second for each unreachable node, which kuik itself logs once.
const QUIET_TARGETS: [(&str, LevelFilter); 7] = [
    ("h2", LevelFilter::WARN),
    ("hyper", LevelFilter::WARN),
    ("hyper_util", LevelFilter::WARN),
    ("object_store", LevelFilter::WARN),
    ("openraft", LevelFilter::ERROR),
    ("rustls", LevelFilter::WARN),
    ("tonic", LevelFilter::WARN),
];

/// Interval for sorting samples into buckets. Without a scraper nothing else does so, and the samples would fill the
/// memory.
const METRICS_UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

const SECONDS_BUCKETS: [f64; 14] = [
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0,
];
const BYTES_BUCKETS: [f64; 8] = [1e3, 16e3, 256e3, 4e6, 64e6, 256e6, 1e9, 16e9];

/// The error of setting up logs and metrics.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// `KUIK_LOG` is not a list of levels and targets.
    #[error("{LOG_ENV}={value:?} is not a log filter such as info,proxy=debug")]
    Filter {
        /// The value of the variable.
        value: String,
        source: ParseError,
    },
    /// `KUIK_LOG_FORMAT` is not a known format.
    #[error("{LOG_FORMAT_ENV}={value:?} is neither text nor json")]
    Format {
        /// The value of the variable.
        value: String,
    },
    /// Logging has already been started.
    #[error("logging cannot be started")]
    Subscriber(#[from] TryInitError),
}

/// Starts logging to standard error according to the environment variables, and logs panics.
///
/// # Errors
/// [`TelemetryError::Filter`] and [`TelemetryError::Format`] for an invalid environment variable;
/// [`TelemetryError::Subscriber`] if logging has been started before.
pub fn init() -> Result<(), TelemetryError> {
    let filter = filter(std::env::var(LOG_ENV).ok())?;
    let json = is_json(std::env::var(LOG_FORMAT_ENV).ok())?;
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    let lines = if json {
        lines.json().flatten_event(true).boxed()
    } else {
        lines.with_ansi(std::io::stderr().is_terminal()).boxed()
    };
    tracing_subscriber::registry()
        .with(lines.with_filter(filter))
        .try_init()?;
    std::panic::set_hook(Box::new(log_panic));
    crate::runtime::warn_of_environment();
    Ok(())
}

fn filter(value: Option<String>) -> Result<Targets, TelemetryError> {
    let defaults = Targets::new().with_default(LevelFilter::INFO);
    let defaults = defaults.with_targets(QUIET_TARGETS);
    let Some(value) = value.filter(|value| !value.trim().is_empty()) else {
        return Ok(defaults);
    };
    match value.parse::<Targets>() {
        Ok(targets) => {
            let default = targets.default_level().unwrap_or(LevelFilter::INFO);
            Ok(defaults.with_default(default).with_targets(targets))
        }
        Err(source) => Err(TelemetryError::Filter { value, source }),
    }
}

fn is_json(value: Option<String>) -> Result<bool, TelemetryError> {
    match value.as_deref() {
        None | Some("" | "text") => Ok(false),
        Some("json") => Ok(true),
        Some(other) => Err(TelemetryError::Format {
            value: other.to_owned(),
        }),
    }
}

fn log_panic(panic: &PanicHookInfo<'_>) {
    let message = panic.payload_as_str().unwrap_or("no message");
    let location = panic.location().map(ToString::to_string);
    tracing::error!(panic = message, location, "panic");
}

/// The metrics of this process. The recorder of the `metrics` crate is global, so all instances are the same.
#[derive(Clone)]
pub struct Metrics {
    handle: PrometheusHandle,
}

/// In tests several nodes may run in one process, and only the first may install the recorder.
static INSTALLED: Mutex<Option<Metrics>> = Mutex::new(None);

impl Metrics {
    /// Starts recording metrics. Later calls return the same instance. Metrics with names ending in `_seconds` and
    /// `_bytes` are histograms with buckets for these units.
    ///
    /// # Errors
    /// If another recorder is already installed.
    pub fn install() -> Result<Self, BuildError> {
        let mut installed = INSTALLED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(metrics) = installed.as_ref() {
            return Ok(metrics.clone());
        }
        let handle = PrometheusBuilder::new()
            .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &SECONDS_BUCKETS)?
            .set_buckets_for_metric(Matcher::Suffix("_bytes".to_owned()), &BYTES_BUCKETS)?
            .install_recorder()?;
        // Counters, gauges and histograms share these help texts. Only metrics that this process records are exported.
        for (name, text) in help_texts() {
            metrics::describe_gauge!(name, text);
        }
        let metrics = Self { handle };
        *installed = Some(metrics.clone());
        Ok(metrics)
    }

    /// Starts a task that regularly sorts samples into buckets, so that memory use stays limited without a scraper.
    pub fn start_upkeep(&self, tasks: &TaskSet) {
        let handle = self.handle.clone();
        let stop = tasks.stop_token();
        let upkeep = async move {
            let mut ticks = tokio::time::interval(METRICS_UPKEEP_INTERVAL);
            loop {
                ticks.tick().await;
                handle.run_upkeep();
            }
        };
        tasks.spawn("metrics-upkeep", async move {
            stop.run_until_cancelled_owned(upkeep).await;
        });
    }

    /// Returns all metrics in Prometheus' text format.
    pub fn render(&self) -> String {
        self.handle.render()
    }
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn libraries_log_less_unless_the_filter_names_them() {
        let default = filter(None).unwrap();
        assert!(default.would_enable("cache_node", &Level::INFO));
        assert!(!default.would_enable("hyper", &Level::INFO));
        let filtered = filter(Some("warn,hyper=trace".to_owned())).unwrap();
        assert!(filtered.would_enable("hyper", &Level::TRACE));
        assert!(!filtered.would_enable("cache_node", &Level::INFO));
    }

    #[test]
    fn the_error_for_an_invalid_filter_names_variable_and_value() {
        let error = filter(Some("proxy=loud".to_owned())).unwrap_err();
        assert!(error.to_string().contains(r#"KUIK_LOG="proxy=loud""#));
        let error = is_json(Some("xml".to_owned())).unwrap_err();
        assert!(error.to_string().contains(r#"KUIK_LOG_FORMAT="xml""#));
    }

    #[test]
    fn metrics_are_installed_once_and_render_with_buckets() {
        let metrics = Metrics::install().unwrap();
        let same = Metrics::install().unwrap();
        metrics::histogram!("kube_image_keeper_test_seconds").record(0.002);
        let bucket = r#"kube_image_keeper_test_seconds_bucket{le="0.0025"} 1"#;
        assert!(metrics.render().contains(bucket));
        assert!(same.render().contains(bucket));
        metrics::counter!("kube_image_keeper_node_stale_answers_total").increment(1);
        let help = "# HELP kube_image_keeper_node_stale_answers_total Tags served from the cache";
        assert!(metrics.render().contains(help), "{}", metrics.render());
    }
}
