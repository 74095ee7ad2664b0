//! Derives the stored SCRAM credentials (RFC 5802). Passwords are not normalized, as in Kafka's clients.

use std::num::NonZeroU32;

use aws_lc_rs::{digest, hmac, pbkdf2};
use quire_engine::controller::logins::{Password, ScramKeys};

use crate::random::random;

/// The PBKDF2 iterations, within the range that Kafka allows. Clients compute them for every connection.
pub(crate) const ITERATIONS: NonZeroU32 = NonZeroU32::new(8192).expect("not zero");
pub(crate) const SALT_LEN: usize = 24;

/// The hash function of a SCRAM mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hash {
    Sha256,
    Sha512,
}

/// Derives credentials with a new salt. Takes some milliseconds.
pub(crate) fn derive(password: &[u8]) -> Password {
    let salt = random::<SALT_LEN>().to_vec();
    let [sha256, sha512] = [Hash::Sha256, Hash::Sha512].map(|hash| hash.keys(password, &salt, ITERATIONS));
    Password { salt, iterations: ITERATIONS, sha256, sha512 }
}

impl Hash {
    pub(crate) fn hmac(self) -> hmac::Algorithm {
        match self {
            Hash::Sha256 => hmac::HMAC_SHA256,
            Hash::Sha512 => hmac::HMAC_SHA512,
        }
    }

    pub(crate) fn keys(self, password: &[u8], salt: &[u8], iterations: NonZeroU32) -> ScramKeys {
        self.client_keys(password, salt, iterations).1
    }

    /// Returns the ClientKey along with the stored keys.
    pub(crate) fn client_keys(
        self,
        password: &[u8],
        salt: &[u8],
        iterations: NonZeroU32,
    ) -> (hmac::Tag, ScramKeys) {
        let stretch = match self {
            Hash::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Hash::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let function = self.hmac().digest_algorithm();
        let mut salted = vec![0; function.output_len()];
        pbkdf2::derive(stretch, iterations, salt, password, &mut salted);
        let salted = hmac::Key::new(self.hmac(), &salted);
        let client = hmac::sign(&salted, b"Client Key");
        let stored = digest::digest(function, client.as_ref()).as_ref().to_vec();
        (client, ScramKeys { stored, server: hmac::sign(&salted, b"Server Key").as_ref().to_vec() })
    }
}
