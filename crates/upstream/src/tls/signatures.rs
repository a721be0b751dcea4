//! ECDSA signatures that Go verifies and ring does not: all with SHA-512, and those of P-521 keys.
//!
//! `openssl req -sha512` creates such certificates with every elliptic curve.

use std::fmt;
use std::sync::LazyLock;

use daemon::tls::ring_provider;
use p256::ecdsa::signature::hazmat::PrehashVerifier;
use rustls::SignatureScheme;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id};
use sha2::{Digest, Sha256, Sha384, Sha512};

type Algorithm = &'static dyn SignatureVerificationAlgorithm;
/// Verifies a signature. The arguments are the key, the hash of the message, and the signature.
type Verify = fn(&[u8], &[u8], &[u8]) -> Result<(), p256::ecdsa::Error>;
type Scheme = (SignatureScheme, &'static [Algorithm]);

/// An ECDSA algorithm: a curve and a hash.
struct Ecdsa {
    name: &'static str,
    key: AlgorithmIdentifier,
    signature: AlgorithmIdentifier,
    hash: fn(&[u8]) -> Vec<u8>,
    verify: Verify,
}

static P256_SHA512: Ecdsa = Ecdsa {
    name: "P256_SHA512",
    key: alg_id::ECDSA_P256,
    signature: alg_id::ECDSA_SHA512,
    hash: hash::<Sha512>,
    verify: p256,
};
static P384_SHA512: Ecdsa = Ecdsa {
    name: "P384_SHA512",
    key: alg_id::ECDSA_P384,
    signature: alg_id::ECDSA_SHA512,
    hash: hash::<Sha512>,
    verify: p384,
};
static P521_SHA512: Ecdsa = Ecdsa {
    name: "P521_SHA512",
    key: alg_id::ECDSA_P521,
    signature: alg_id::ECDSA_SHA512,
    hash: hash::<Sha512>,
    verify: p521,
};
static P521_SHA384: Ecdsa = Ecdsa {
    name: "P521_SHA384",
    key: alg_id::ECDSA_P521,
    signature: alg_id::ECDSA_SHA384,
    hash: hash::<Sha384>,
    verify: p521,
};
static P521_SHA256: Ecdsa = Ecdsa {
    name: "P521_SHA256",
    key: alg_id::ECDSA_P521,
    signature: alg_id::ECDSA_SHA256,
    hash: hash::<Sha256>,
    verify: p521,
};

/// The algorithms of one signature scheme. TLS 1.2 allows the scheme's hash with any curve; TLS 1.3 uses only the first
/// algorithm of the list.
static SHA512: [Algorithm; 3] = [&P521_SHA512, &P384_SHA512, &P256_SHA512];

static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let of_ring = ring_provider().signature_verification_algorithms;
    let more: [Algorithm; 5] = [&P256_SHA512, &P384_SHA512, &P521_SHA512, &P521_SHA384, &P521_SHA256];
    let mut mapping: Vec<Scheme> = vec![(SignatureScheme::ECDSA_NISTP521_SHA512, &SHA512)];
    mapping.extend_from_slice(of_ring.mapping);
    WebPkiSupportedAlgorithms {
        all: [of_ring.all, &more].concat().leak(),
        mapping: mapping.leak(),
    }
});

/// Returns ring's crypto provider with these additional algorithms.
pub(super) fn provider() -> CryptoProvider {
    CryptoProvider {
        signature_verification_algorithms: *ALGORITHMS,
        ..ring_provider()
    }
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        (self.verify)(key, &(self.hash)(message), signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.key
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.signature
    }
}

impl fmt::Debug for Ecdsa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

fn hash<H: Digest>(message: &[u8]) -> Vec<u8> {
    H::digest(message).to_vec()
}

fn p256(key: &[u8], hash: &[u8], signature: &[u8]) -> Result<(), p256::ecdsa::Error> {
    let signature = p256::ecdsa::Signature::from_der(signature)?;
    p256::ecdsa::VerifyingKey::from_sec1_bytes(key)?.verify_prehash(hash, &signature)
}

fn p384(key: &[u8], hash: &[u8], signature: &[u8]) -> Result<(), p256::ecdsa::Error> {
    let signature = p384::ecdsa::Signature::from_der(signature)?;
    p384::ecdsa::VerifyingKey::from_sec1_bytes(key)?.verify_prehash(hash, &signature)
}

fn p521(key: &[u8], hash: &[u8], signature: &[u8]) -> Result<(), p256::ecdsa::Error> {
    let signature = p521::ecdsa::Signature::from_der(signature)?;
    p521::ecdsa::VerifyingKey::from_sec1_bytes(key)?.verify_prehash(hash, &signature)
}
