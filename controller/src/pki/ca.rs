//! The CAs of an install: the CA that signs, and the CAs that are also trusted during a rotation.

use std::time::Duration;

use jiff::Timestamp;

use super::certificate::{CertificateError, CertificateInfo, CertifiedKey, create_ca};

/// Time between two steps of a rotation. Longer than any component needs to notice a changed Secret: two minutes for
/// the kubelet, and half a minute for kuik's own reload.
const OVERLAP: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CaSet {
    /// The CA that signs.
    pub(crate) active: CertifiedKey,
    /// The CA that will sign soon. It is already trusted.
    pub(crate) next: Option<CertifiedKey>,
    /// Certificate of the CA that signed before. It is still trusted.
    pub(crate) previous: Option<String>,
}

impl CaSet {
    pub(crate) fn make(now: Timestamp) -> Result<Self, CertificateError> {
        Ok(Self {
            active: create_ca(now)?,
            next: None,
            previous: None,
        })
    }

    /// Returns the certificates of all CAs that components should trust now, in PEM.
    pub(crate) fn bundle(&self) -> String {
        let next = self.next.as_ref().map(|next| next.cert.as_str());
        let all = [Some(self.active.cert.as_str()), next, self.previous.as_deref()];
        all.into_iter()
            .flatten()
            .map(|pem| format!("{}\n", pem.trim_end()))
            .collect()
    }

    /// Returns the state after the next step of the rotation, if one is due.
    pub(crate) fn step(&self, now: Timestamp) -> Result<Option<Self>, CertificateError> {
        let Some(active) = CertificateInfo::read(&self.active.cert).filter(|active| now < active.end) else {
            // Its certificates have expired too, so there is nothing to overlap with.
            return Self::make(now).map(Some);
        };
        let mut rotated = self.clone();
        if let Some(next) = &self.next {
            if overlapped(&next.cert, now) {
                rotated.previous = Some(std::mem::replace(&mut rotated.active, next.clone()).cert);
                rotated.next = None;
                return Ok(Some(rotated));
            }
        } else if now >= active.renew_at() {
            rotated.next = Some(create_ca(now)?);
            return Ok(Some(rotated));
        }
        if self.previous.is_some() && overlapped_twice(&self.active.cert, now) {
            rotated.previous = None;
            return Ok(Some(rotated));
        }
        Ok(None)
    }
}

fn age(cert: &str, now: Timestamp) -> Option<Duration> {
    let begin = CertificateInfo::read(cert)?.begin;
    u64::try_from(now.as_second() - begin.as_second())
        .ok()
        .map(Duration::from_secs)
}

fn overlapped(cert: &str, now: Timestamp) -> bool {
    age(cert, now).is_none_or(|age| age >= OVERLAP)
}

fn overlapped_twice(cert: &str, now: Timestamp) -> bool {
    age(cert, now).is_none_or(|age| age >= OVERLAP * 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(days: i64) -> Timestamp {
        let begin: Timestamp = "2026-11-23T00:00:00Z".parse().unwrap();
        Timestamp::from_second(begin.as_second() + days * 24 * 3600).unwrap()
    }

    #[test]
    fn ca_is_unchanged_for_two_thirds_of_its_lifetime() {
        let first = CaSet::make(after(0)).unwrap();
        assert_eq!(first.step(after(1)).unwrap(), None);
        assert_eq!(first.step(after(2430)).unwrap(), None);
    }

    #[test]
    fn old_and_new_ca_overlap_during_a_rotation() {
        let first = CaSet::make(after(0)).unwrap();
        let trusted = first.step(after(2434)).unwrap().unwrap();
        assert_eq!(trusted.active, first.active, "the old CA still signs");
        let next = trusted.next.clone().unwrap();
        assert!(trusted.bundle().contains(first.active.cert.trim()) && trusted.bundle().contains(next.cert.trim()));
        assert_eq!(
            trusted.step(after(2434)).unwrap(),
            None,
            "not before all components trust it"
        );

        let signing = trusted.step(after(2435)).unwrap().unwrap();
        assert_eq!(signing.active, next);
        assert_eq!(signing.previous.as_ref(), Some(&first.active.cert));
        assert_eq!(
            signing.step(after(2435)).unwrap(),
            None,
            "certificates of the old CA are still in use"
        );

        let done = signing.step(after(2436)).unwrap().unwrap();
        assert_eq!(
            done,
            CaSet {
                active: next,
                next: None,
                previous: None
            }
        );
        assert_eq!(done.step(after(2437)).unwrap(), None);
    }

    #[test]
    fn expired_ca_is_replaced_at_once() {
        let first = CaSet::make(after(0)).unwrap();
        let replaced = first.step(after(3651)).unwrap().unwrap();
        assert_ne!(replaced.active, first.active);
        assert_eq!((replaced.next, replaced.previous), (None, None));
    }
}
