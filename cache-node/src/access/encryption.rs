//! Encrypts credentials with AES-256-GCM. The ciphertext is bound to the credential's id, and the key exists only in
//! files.

use meta::CredentialId;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};
use upstream::Credential;

/// The version of the format: the first byte of every encrypted credential.
const FORMAT: u8 = 1;
pub(super) const KEY_BYTES: usize = 32;
/// Docker's configuration has this user name where the password is an OAuth refresh token.
const IDENTITY_TOKEN_USER: &str = "<token>";

/// A key that encrypts credentials and derives their ids.
pub(super) struct EncryptionKey {
    cipher: LessSafeKey,
    id_key: hmac::Key,
}

/// The user name and password from a pull secret. Its `Debug` output shows neither.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Login {
    pub username: String,
    pub password: String,
}

impl EncryptionKey {
    pub(super) fn new(bytes: &[u8; KEY_BYTES]) -> Option<Self> {
        let cipher = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, bytes).ok()?);
        // A key must not serve two purposes, so the ids use a derived key.
        let root = hmac::Key::new(hmac::HMAC_SHA256, bytes);
        let derived = hmac::sign(&root, b"kuik credential names");
        let id_key = hmac::Key::new(hmac::HMAC_SHA256, derived.as_ref());
        Some(Self { cipher, id_key })
    }

    /// Derives the id of a credential: equal for equal logins and keys. Without the key, the id cannot be used to test
    /// passwords.
    pub(super) fn credential_id(&self, login: &Login) -> CredentialId {
        let tag = hmac::sign(&self.id_key, &login.encode());
        let mut bytes = [0; 16];
        bytes.copy_from_slice(&tag.as_ref()[..16]);
        CredentialId::new(u128::from_be_bytes(bytes))
    }

    /// Encrypts a login. Returns `None` if the operating system provides no random numbers.
    pub(super) fn encrypt(&self, id: CredentialId, login: &Login) -> Option<Vec<u8>> {
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce).ok()?;
        let mut sealed = login.encode();
        let unique = Nonce::assume_unique_for_key(nonce);
        self.cipher
            .seal_in_place_append_tag(unique, bound_to(id), &mut sealed)
            .ok()?;
        Some([&[FORMAT], nonce.as_slice(), &sealed].concat())
    }

    /// Decrypts a login. Returns `None` if it was encrypted with another key or for another id, or is corrupt.
    pub(super) fn decrypt(&self, id: CredentialId, sealed: &[u8]) -> Option<Login> {
        let (&FORMAT, rest) = sealed.split_first()? else {
            return None;
        };
        let (nonce, rest) = rest.split_first_chunk::<NONCE_LEN>()?;
        let mut bytes = rest.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let opened = self.cipher.open_in_place(nonce, bound_to(id), &mut bytes).ok()?;
        Login::decode(opened)
    }
}

fn bound_to(id: CredentialId) -> Aad<[u8; 16]> {
    Aad::from(id.get().to_be_bytes())
}

impl Login {
    fn encode(&self) -> Vec<u8> {
        let length = (self.username.len() as u64).to_be_bytes();
        [length.as_slice(), self.username.as_bytes(), self.password.as_bytes()].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (length, rest) = bytes.split_first_chunk::<8>()?;
        let length = usize::try_from(u64::from_be_bytes(*length)).ok()?;
        let (username, password) = rest.split_at_checked(length)?;
        Some(Self {
            username: String::from_utf8(username.to_vec()).ok()?,
            password: String::from_utf8(password.to_vec()).ok()?,
        })
    }

    /// Returns the login in the form that the registry client expects.
    pub(crate) fn credential(&self) -> Credential {
        if self.username == IDENTITY_TOKEN_USER {
            return Credential::IdentityToken(self.password.clone());
        }
        Credential::Basic {
            username: self.username.clone(),
            password: self.password.clone(),
        }
    }
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Login")
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn key(byte: u8) -> EncryptionKey {
        EncryptionKey::new(&[byte; KEY_BYTES]).unwrap()
    }

    fn login() -> Login {
        Login {
            username: "robot$team".into(),
            password: "p4ss:wörd".into(),
        }
    }

    #[test]
    fn credential_decrypts_only_with_its_key_and_id() {
        let (key_1, key_2) = (key(1), key(2));
        let id = key_1.credential_id(&login());
        let sealed = key_1.encrypt(id, &login()).unwrap();
        assert_eq!(key_1.decrypt(id, &sealed), Some(login()));
        assert_eq!(key_2.decrypt(id, &sealed), None);
        assert_eq!(key_1.decrypt(CredentialId::new(1), &sealed), None);
        for position in 0..sealed.len() {
            let mut damaged = sealed.clone();
            damaged[position] ^= 1;
            assert_eq!(key_1.decrypt(id, &damaged), None, "byte {position}");
            assert_eq!(key_1.decrypt(id, &sealed[..position]), None, "truncated at {position}");
        }
    }

    #[test]
    fn equal_logins_have_equal_ids_but_different_ciphertexts() {
        let key = key(1);
        let id = key.credential_id(&login());
        assert_eq!(key.credential_id(&login()), id);
        assert_ne!(key.encrypt(id, &login()), key.encrypt(id, &login()));
        let shifted = Login {
            username: "robot$teamp".into(),
            password: "4ss:wörd".into(),
        };
        assert_ne!(key.credential_id(&shifted), id);
    }

    #[test]
    fn password_is_neither_in_the_ciphertext_nor_in_debug_output() {
        let key = key(1);
        let sealed = key.encrypt(key.credential_id(&login()), &login()).unwrap();
        let needle = login().password.into_bytes();
        assert!(!sealed.windows(needle.len()).any(|window| window == needle));
        assert_eq!(format!("{:?}", login()), "Login");
    }

    #[test]
    fn refresh_token_becomes_an_identity_token() {
        let token = Login {
            username: "<token>".into(),
            password: "t".into(),
        };
        assert_matches!(token.credential(), Credential::IdentityToken(token) if token == "t");
    }
}
