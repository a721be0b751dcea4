//! Decides which bytes are hashed on their way to a client, and what that proves.
//!
//! Guarantees that a complete body never ends cleanly unless it matches its digest, whichever backends its parts came
//! from. A replica stored on a cache node ([`Source::Local`], over an authenticated link) needs no hash here: the node
//! verified each chunk before it sent it, and at 1.7 GB/s a hash would take half of the cost of passing the bytes on.
//! Everything else is hashed: bytes from the source registry, bytes over a link without TLS, and bytes that a cache
//! node relays while it is still fetching them. The cache node verifies such a fill only at its end, so if the fill
//! fails earlier, the bytes already relayed are unverified. Their hash lets the body continue from any other backend
//! (ADR 4).
//!
//! One case remains: a body that began from a stored replica and can only continue with bytes that must be hashed.
//! Sending a stored replica is quick, so this is rare. Then the new backend is read from the start and hashed, and the
//! bytes that the client already has (which were correct) are skipped. Nothing is buffered in memory. Past
//! [`REREAD_BYTES_MAX`] the body is cut short instead, and the client resumes or starts again.
//!
//! A part of a blob cannot be verified against the digest of the complete blob. It is passed on as the backend sent
//! it. The client has the rest and verifies it, as it would after a direct pull.

use distribution::Source;
use oci::{Digest, Verifier};

/// Maximum number of bytes that are read again to verify the end of a body. At 20 MB/s this takes less than a minute,
/// and runtimes give up on a body after five minutes without progress.
pub(crate) const REREAD_BYTES_MAX: u64 = 1 << 30;

/// How the bytes received so far are verified.
pub(crate) enum Proof {
    /// They came from stored replicas on trusted cache nodes, so they were not hashed.
    Vouched,
    /// They were hashed up to `hashed`.
    Hashed { verifier: Box<Verifier>, hashed: u64 },
    /// They are part of a blob, and cannot be verified here.
    Partial,
}

/// Where the bytes of an opened backend come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Provenance {
    /// Whether the backend verified its bytes, and the link is authenticated.
    pub(crate) trusted: bool,
    /// Where the backend got them from.
    pub(crate) source: Source,
}

impl Provenance {
    /// Returns whether each byte was verified before it was sent.
    pub(crate) fn proves_each_byte(self) -> bool {
        self.trusted && self.source == Source::Local
    }
}

impl Proof {
    /// Returns the proof for a complete body whose first bytes have `provenance`; `None` if the digest cannot be
    /// verified.
    pub(crate) fn of_whole(digest: &Digest, provenance: Provenance) -> Option<Self> {
        if provenance.proves_each_byte() {
            return Some(Self::Vouched);
        }
        Self::from_start(digest)
    }

    /// Returns a new hash; `None` if the digest cannot be verified.
    pub(crate) fn from_start(digest: &Digest) -> Option<Self> {
        let verifier = Box::new(digest.verifier().ok()?);
        Some(Self::Hashed { verifier, hashed: 0 })
    }

    /// Returns whether a body can continue at a backend without reading it from the start.
    pub(crate) fn carries_over(&self, provenance: Provenance) -> bool {
        provenance.proves_each_byte() || !matches!(self, Self::Vouched)
    }

    /// Adds a frame at an offset. Bytes that were hashed before are not hashed again.
    pub(crate) fn feed(&mut self, offset: u64, frame: &[u8]) {
        let Self::Hashed { verifier, hashed } = self else {
            return;
        };
        let Some(seen) = hashed.checked_sub(offset).and_then(|seen| usize::try_from(seen).ok()) else {
            return;
        };
        if let Some(new) = frame.get(seen..) {
            verifier.update(new);
            *hashed += new.len() as u64;
        }
    }

    /// Returns whether the last bytes must wait until [`Proof::holds`].
    pub(crate) fn withholds(&self) -> bool {
        matches!(self, Self::Hashed { .. })
    }

    /// Returns whether a body of `size` bytes is verified, after all of it was fed.
    pub(crate) fn holds(&self, size: u64) -> bool {
        match self {
            Self::Vouched | Self::Partial => true,
            Self::Hashed { verifier, hashed } => *hashed == size && verifier.as_ref().clone().finish().is_ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BODY: &[u8] = b"a body in several frames";

    fn hashed() -> Proof {
        Proof::from_start(&Digest::sha256(BODY)).unwrap()
    }

    #[test]
    fn overlapping_frames_are_hashed_once() {
        let mut proof = hashed();
        proof.feed(0, &BODY[..10]);
        proof.feed(4, &BODY[4..8]);
        proof.feed(0, &BODY[..12]);
        proof.feed(12, &BODY[12..]);
        assert!(proof.holds(BODY.len() as u64));
    }

    #[test]
    fn gap_is_never_a_proof() {
        let mut proof = hashed();
        proof.feed(0, &BODY[..10]);
        proof.feed(11, &BODY[11..]);
        assert!(!proof.holds(BODY.len() as u64));
    }

    #[test]
    fn corrupt_byte_is_no_proof() {
        let mut proof = hashed();
        let mut wrong = BODY.to_vec();
        wrong[3] ^= 1;
        proof.feed(0, &wrong);
        assert!(!proof.holds(BODY.len() as u64));
    }

    #[test]
    fn only_stored_copies_of_trusted_nodes_are_not_hashed() {
        let digest = Digest::sha256(BODY);
        let table = [
            (true, Source::Local, false),
            (true, Source::Peer, true),
            (true, Source::Upstream, true),
            (false, Source::Local, true),
            (false, Source::Upstream, true),
        ];
        let stored = Provenance {
            trusted: true,
            source: Source::Local,
        };
        for (trusted, source, hashes) in table {
            let provenance = Provenance { trusted, source };
            let proof = Proof::of_whole(&digest, provenance).unwrap();
            assert_eq!(proof.withholds(), hashes, "{provenance:?}");
            assert!(proof.carries_over(stored));
            assert_eq!(Proof::Vouched.carries_over(provenance), !hashes, "{provenance:?}");
        }
    }
}
