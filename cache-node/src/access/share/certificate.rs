//! The certificate of the shared port, and whether clients can still use it.
//!
//! A runtime that uses the port as a mirror turns to the registry without a word if the handshake fails. So only the
//! status and the metrics can tell an operator that the certificate has expired.

use std::sync::Arc;
use std::time::Duration;

use daemon::reload::{self, Reloader};
use daemon::task::TaskSet;
use daemon::tls::serving::{self, CertificateFiles};
use jiff::{SignedDuration, Timestamp};
use metrics::gauge;
use rustls::ServerConfig;

/// How long before its expiry a certificate gets a warning. Let's Encrypt's clients renew 30 days before it.
const WARNING_PERIOD: SignedDuration = SignedDuration::from_hours(14 * 24);
/// A short-lived certificate gets the warning only in the last quarter of its life. Its issuer should have renewed it
/// by then: cert-manager does so when a third is left.
const WARNING_PARTS_OF_LIFE: i32 = 4;
/// How often the metrics are updated.
const METRICS_INTERVAL: Duration = Duration::from_secs(5);

/// The certificate in use, which follows its files.
#[derive(Clone)]
pub(super) struct Certificate(Arc<Reloader<CertificateFiles>>);

/// The time in which a certificate is valid.
#[derive(Clone, Copy)]
struct Validity {
    start: Timestamp,
    end: Timestamp,
}

impl Certificate {
    /// Reloads the files and updates the metrics until `tasks` stop.
    pub(super) fn start(files: CertificateFiles, tasks: &TaskSet) -> Self {
        let certificate = Self(Reloader::new(files));
        Arc::clone(&certificate.0).start(None, tasks);
        certificate.update_metrics();
        let measured = certificate.clone();
        reload::every(METRICS_INTERVAL, "shared port's metrics", tasks, move || {
            measured.update_metrics();
        });
        certificate
    }

    pub(super) fn server_config(&self) -> Arc<ServerConfig> {
        serving::server_config(self.0.current())
    }

    /// Returns what an operator must know about the certificate.
    pub(super) fn problems(&self) -> Vec<String> {
        let is_loaded = self.0.current().borrow().is_some();
        let refusal = self.0.refusal().map(|error| {
            if is_loaded {
                format!("its new certificate was refused, so the previous certificate stays in use: {error}")
            } else {
                format!("its certificate or key is missing or invalid, so no client can connect: {error}")
            }
        });
        let expiry = self.validity().and_then(|validity| validity.problem(Timestamp::now()));
        refusal.into_iter().chain(expiry).collect()
    }

    fn validity(&self) -> Option<Validity> {
        let chain = self.0.current().borrow().clone()?;
        let (_, leaf) = x509_parser::parse_x509_certificate(chain.cert.first()?).ok()?;
        let validity = leaf.validity();
        Some(Validity {
            start: Timestamp::from_second(validity.not_before.timestamp()).ok()?,
            // The end of the year 9999, which stands for "never", is beyond the range of `Timestamp`.
            end: Timestamp::from_second(validity.not_after.timestamp()).unwrap_or(Timestamp::MAX),
        })
    }

    fn update_metrics(&self) {
        let has_problem = !self.problems().is_empty();
        gauge!("kube_image_keeper_node_share_certificate_problem").set(u8::from(has_problem));
        if let Some(validity) = self.validity() {
            let seconds = validity.end.as_duration().as_secs_f64();
            gauge!("kube_image_keeper_node_share_certificate_not_after_timestamp").set(seconds);
        }
    }
}

impl Validity {
    /// The text has dates and no durations, so that all nodes report the same words and the status shows them once.
    fn problem(self, now: Timestamp) -> Option<String> {
        let date = |time: Timestamp| time.strftime("%Y-%m-%d %H:%M UTC").to_string();
        let (start, end) = (date(self.start), date(self.end));
        let warning_period = WARNING_PERIOD.min(self.end.duration_since(self.start) / WARNING_PARTS_OF_LIFE);
        if now > self.end {
            Some(format!(
                "its certificate expired on {end}, so clients refuse to connect: replace the certificate"
            ))
        } else if now < self.start {
            Some(format!(
                "its certificate is not valid before {start}: check the clocks of the issuer and the cache nodes"
            ))
        } else if self.end.duration_since(now) < warning_period {
            Some(format!(
                "its certificate expires on {end}: renew the certificate, which needs no restart"
            ))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_begins_two_weeks_before_the_end_or_in_the_last_quarter_of_a_short_life() {
        let hour = |hours: i64| Timestamp::from_second(hours * 3600).unwrap();
        for (life_hours, now_hours, expected) in [
            (90 * 24, 75 * 24, None),
            (90 * 24, 77 * 24, Some("expires on 1970-04-01 00:00 UTC")),
            (90 * 24, 91 * 24, Some("expired on 1970-04-01 00:00 UTC")),
            (90 * 24, -1, Some("not valid before 1970-01-01 00:00 UTC")),
            (24, 17, None),
            (24, 19, Some("expires on")),
        ] {
            let validity = Validity {
                start: hour(0),
                end: hour(life_hours),
            };
            let problem = validity.problem(hour(now_hours));
            assert_eq!(problem.is_some(), expected.is_some(), "{now_hours} of {life_hours}");
            assert!(problem.unwrap_or_default().contains(expected.unwrap_or_default()));
        }
    }
}
