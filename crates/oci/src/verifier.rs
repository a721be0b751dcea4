//! Verifies content against a digest, chunk by chunk.
//!
//! The hash functions come from `ring`: on CPUs without SHA extensions, `sha2` is about half as fast and would slow
//! pulls down.

use std::fmt;

use ring::digest::{Context, SHA256, SHA512};

use crate::digest::{Algorithm, Digest};

/// Hashes content in chunks, and compares the result with the digest at the end.
///
/// Use large chunks: with 64 bytes per call, hashing takes twice as long. A clone has the same state.
#[derive(Clone)]
pub struct Verifier {
    expected: Digest,
    /// The algorithm, as digests name it.
    name: &'static str,
    hash: Context,
}

/// The error for a digest with an unsupported algorithm.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("digest {digest} has an unsupported algorithm; sha256 and sha512 are supported")]
pub struct UnsupportedAlgorithm {
    /// The requested digest.
    pub digest: Digest,
}

/// The error for content that does not match its digest.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("digest mismatch: expected {expected}, got {actual}")]
pub struct DigestMismatch {
    /// The requested digest.
    pub expected: Digest,
    /// The digest of the content.
    pub actual: Digest,
}

impl Verifier {
    pub(crate) fn new(expected: &Digest) -> Result<Self, UnsupportedAlgorithm> {
        let (name, algorithm) = match expected.algorithm() {
            Algorithm::Sha256 => ("sha256", &SHA256),
            Algorithm::Sha512 => ("sha512", &SHA512),
            Algorithm::Other => {
                return Err(UnsupportedAlgorithm {
                    digest: expected.clone(),
                });
            }
        };
        Ok(Self {
            expected: expected.clone(),
            name,
            hash: Context::new(algorithm),
        })
    }

    /// Returns the expected digest.
    pub fn expected(&self) -> &Digest {
        &self.expected
    }

    /// Adds the next chunk of the content.
    pub fn update(&mut self, bytes: &[u8]) {
        self.hash.update(bytes);
    }

    /// Compares the hash of all chunks with the digest.
    ///
    /// # Errors
    /// [`DigestMismatch`] with both digests.
    pub fn finish(self) -> Result<(), DigestMismatch> {
        let actual = Digest::from_hash(self.name, self.hash.finish().as_ref());
        if actual == self.expected {
            Ok(())
        } else {
            Err(DigestMismatch {
                expected: self.expected,
                actual,
            })
        }
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier")
            .field("expected", &self.expected)
            .finish_non_exhaustive()
    }
}

impl Digest {
    /// Creates a verifier that checks content against this digest.
    ///
    /// # Errors
    /// [`UnsupportedAlgorithm`] unless the digest is `sha256` or `sha512`: a cache must not store what it cannot
    /// verify.
    pub fn verifier(&self) -> Result<Verifier, UnsupportedAlgorithm> {
        Verifier::new(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_verified_together() {
        let mut verifier = Digest::sha256(b"hello world").verifier().unwrap();
        verifier.update(b"hello ");
        verifier.update(b"world");
        assert_eq!(verifier.finish(), Ok(()));
    }

    #[test]
    fn sha512_is_verified() {
        let abc = "sha512:ddaf35a193617abacc417349ae20413112e6fa4e89a97ea20a9eeee64b55d39a2192992a274fc1a836ba3c23a3feebbd454d4423643ce80e2a9ac94fa54ca49f";
        let mut verifier = abc.parse::<Digest>().unwrap().verifier().unwrap();
        verifier.update(b"abc");
        assert_eq!(verifier.finish(), Ok(()));
    }

    #[test]
    fn the_error_of_a_mismatch_has_both_digests() {
        let mut verifier = Digest::sha256(b"right").verifier().unwrap();
        verifier.update(b"wrong");
        let mismatch = verifier.finish().unwrap_err();
        assert_eq!(mismatch.expected, Digest::sha256(b"right"));
        assert_eq!(mismatch.actual, Digest::sha256(b"wrong"));
    }

    #[test]
    fn unknown_algorithms_are_not_supported() {
        let digest: Digest = "blake3:aabb".parse().unwrap();
        assert_eq!(digest.verifier().unwrap_err().digest, digest);
    }
}
