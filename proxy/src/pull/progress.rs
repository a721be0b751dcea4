//! Tracks which bytes of a blob were received and sent, and decides which may be sent: the arithmetic of a body,
//! without IO.
//!
//! Guarantees that bytes are sent once, in order and without a gap, whatever offsets backends start from. The last
//! bytes are sent only if the [`Proof`] holds.

use bytes::Bytes;
use oci::{ByteRange, Digest};

use super::proof::{Proof, Provenance, REREAD_BYTES_MAX};
use crate::backend_client::{OpenBlob, Part};

/// The state of one body.
pub(super) struct Progress {
    digest: Digest,
    /// Length of the complete blob, once a backend reported it.
    size: Option<u64>,
    /// Offset of the first byte that the client gets.
    begin: u64,
    /// Offset after the last byte, once known.
    end: Option<u64>,
    /// Offset of the next byte that the backend sends.
    received: u64,
    /// Offset of the next byte that the client gets.
    sent: u64,
    /// `None` until [`Progress::select`], and after corrupt bytes.
    proof: Option<Proof>,
    /// Whether the client was told no length. Then any frame may be the last, until another follows.
    unannounced: bool,
    /// The frame that is held back because it may be the last.
    withheld: Option<Bytes>,
}

/// The action that follows a frame.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum FrameOutcome {
    /// These bytes may be sent.
    Send(Bytes),
    /// Nothing may be sent yet.
    Hold,
    /// The bytes do not match the digest or the length.
    Corrupt,
}

/// The state of the body when a backend's bytes end.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum EndOutcome {
    /// The body is complete; with the last bytes, if they were held back.
    Complete(Option<Bytes>),
    /// The backend ended too early.
    TooShort,
    /// The length is right, but the bytes do not match the digest.
    Corrupt,
}

/// Whether a body can continue with what a backend opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JoinOutcome {
    /// The body can continue.
    Fits,
    /// The body can continue only if the blob is opened at its start.
    FromStartOnly,
    /// The backend opened a different blob, or a different part than requested.
    Mismatch,
}

impl Progress {
    /// Creates the state for a blob that was opened at `start`.
    pub(super) fn new(digest: Digest, size: Option<u64>, start: u64) -> Self {
        Self {
            digest,
            size,
            begin: start,
            end: size,
            received: start,
            sent: start,
            proof: None,
            unannounced: false,
            withheld: None,
        }
    }

    /// Selects what the client gets: a part within the announced length, or everything.
    ///
    /// Returns whether the opened part contains the selection.
    pub(super) fn select(&mut self, range: Option<ByteRange>, provenance: Provenance) -> bool {
        self.begin = range.map_or(0, |range| range.start());
        self.sent = self.begin;
        self.end = range.map(|range| range.end_exclusive()).or(self.size);
        self.unannounced = self.end.is_none();
        self.begin_proof(provenance);
        let can_continue = self.received <= self.begin;
        self.received = self.received.min(self.begin);
        can_continue
    }

    /// Processes the next frame of the backend.
    pub(super) fn take(&mut self, mut frame: Bytes) -> FrameOutcome {
        let offset = self.received;
        let remaining = self.end.map_or(u64::MAX, |end| end.saturating_sub(offset));
        if frame.len() as u64 > remaining {
            if !matches!(self.proof, Some(Proof::Partial)) {
                return FrameOutcome::Corrupt;
            }
            // A backend that ignores the end of a range continues after it.
            frame.truncate(usize::try_from(remaining).unwrap_or(usize::MAX));
        }
        self.received += frame.len() as u64;
        if let Some(proof) = &mut self.proof {
            proof.feed(offset, &frame);
        }
        if self.end == Some(self.received) && !self.proof_holds() {
            return FrameOutcome::Corrupt;
        }
        let had = self.sent + self.withheld.as_ref().map_or(0, Bytes::len) as u64;
        let skipped = usize::try_from(had.saturating_sub(offset)).unwrap_or(usize::MAX);
        match skipped {
            0 => self.pass_on(frame),
            skipped if skipped < frame.len() => self.pass_on(frame.slice(skipped..)),
            _ => FrameOutcome::Hold,
        }
    }

    /// Passes a frame on. While the end of the body is unknown, it holds the frame back and passes on the one before.
    fn pass_on(&mut self, fresh: Bytes) -> FrameOutcome {
        let withholds = self.unannounced && self.proof.as_ref().is_some_and(Proof::withholds);
        let out = if withholds {
            self.withheld.replace(fresh)
        } else {
            Some(fresh)
        };
        let Some(out) = out else { return FrameOutcome::Hold };
        self.sent += out.len() as u64;
        FrameOutcome::Send(out)
    }

    /// Evaluates the end of the backend's bytes.
    pub(super) fn ended(&mut self) -> EndOutcome {
        if self.end.is_some_and(|end| self.received < end) {
            return EndOutcome::TooShort;
        }
        if !self.proof_holds() {
            return EndOutcome::Corrupt;
        }
        let last = self.withheld.take();
        self.sent += last.as_ref().map_or(0, Bytes::len) as u64;
        // The length was not announced but is known now, so nothing more is requested.
        self.end = Some(self.sent);
        EndOutcome::Complete(last)
    }

    /// Returns whether the client has all selected bytes.
    pub(super) fn is_complete(&self) -> bool {
        self.end == Some(self.sent)
    }

    /// Returns whether the client has any bytes.
    pub(super) fn has_sent(&self) -> bool {
        self.sent > self.begin
    }

    /// Returns the offset of the next byte that a backend is to send.
    pub(super) fn received(&self) -> u64 {
        self.received
    }

    /// Returns the part to request from the next backend, if its bytes have this provenance; `None` if too much would
    /// have to be read again.
    pub(super) fn part_from(&self, provenance: Provenance) -> Option<Part> {
        if self.proof.as_ref().is_none_or(|proof| proof.carries_over(provenance)) {
            let end = self.end.filter(|_| matches!(self.proof, Some(Proof::Partial)));
            return Some(Part {
                start: self.received,
                end,
            });
        }
        (self.sent <= REREAD_BYTES_MAX).then_some(Part::WHOLE)
    }

    /// Continues with what the next backend opened. Nothing changes unless that fits.
    pub(super) fn join(&mut self, opened: &OpenBlob, provenance: Provenance) -> JoinOutcome {
        let theirs = opened.size;
        if theirs.is_some_and(|theirs| self.size.map_or(theirs < self.received, |ours| theirs != ours)) {
            return JoinOutcome::Mismatch;
        }
        let carries_over = self.proof.as_ref().is_none_or(|proof| proof.carries_over(provenance));
        let wanted = if carries_over { self.received } else { 0 };
        if opened.start > wanted {
            return if carries_over {
                JoinOutcome::Mismatch
            } else {
                JoinOutcome::FromStartOnly
            };
        }
        self.size = self.size.or(theirs);
        self.end = self.end.or(theirs);
        self.received = opened.start;
        if !carries_over {
            self.proof = Proof::from_start(&self.digest);
        } else if self.proof.is_none() {
            self.begin_proof(provenance);
        }
        JoinOutcome::Fits
    }

    /// Starts again: nothing was sent, and the received bytes are not trustworthy.
    pub(super) fn forget(&mut self) {
        self.received = self.begin;
        self.withheld = None;
        self.proof = None;
    }

    fn begin_proof(&mut self, provenance: Provenance) {
        let whole = self.begin == 0 && self.end == self.size;
        let proof = if whole {
            Proof::of_whole(&self.digest, provenance)
        } else {
            Some(Proof::Partial)
        };
        // Requests with digests that cannot be verified were refused earlier.
        self.proof = Some(proof.unwrap_or(Proof::Partial));
    }

    fn proof_holds(&self) -> bool {
        self.proof.as_ref().is_some_and(|proof| proof.holds(self.received))
    }
}
