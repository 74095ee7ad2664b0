//! Derives the stored SCRAM credentials (RFC 5802). Passwords are not normalized, as in Kafka's clients.

use std::num::NonZeroU32;

use aws_lc_rs::{constant_time, digest, hmac, pbkdf2};
use quire_base::random::random;
use quire_engine::controller::image::logins::{Password, ScramCredential, ScramKeys, ScramMechanism};
use quire_protocol::CollectBTree;

/// The PBKDF2 iterations, within the range that Kafka allows. Clients compute them for every connection.
pub const ITERATIONS: NonZeroU32 = NonZeroU32::new(8192).expect("not zero");
pub const SALT_LEN: usize = 24;

/// Derives the credentials of both mechanisms, with one new salt. Takes some milliseconds.
pub fn derive(password: &[u8]) -> Password {
    derive_like(&Password::default(), password)
}

/// Like [`derive()`], but keeps the salts and iteration counts of `current`, so that one SCRAM challenge serves both passwords.
pub fn derive_like(current: &Password, password: &[u8]) -> Password {
    let new_salt = random::<SALT_LEN>();
    let credential = |mechanism| {
        // The controller recognizes the credentials of one password by their common salt.
        let (salt, iterations) = match current.0.get(&mechanism).or(current.0.values().next()) {
            Some(known) => (known.salt.clone(), known.iterations),
            None => (new_salt.to_vec(), ITERATIONS),
        };
        let (_, keys) = derive_keys(mechanism, &salt_password(mechanism, password, &salt, iterations));
        (mechanism, ScramCredential { salt, iterations, keys })
    };
    Password(ScramMechanism::ALL.map(credential).collect_map())
}

pub fn hmac_algorithm(mechanism: ScramMechanism) -> hmac::Algorithm {
    match mechanism {
        ScramMechanism::Sha256 => hmac::HMAC_SHA256,
        ScramMechanism::Sha512 => hmac::HMAC_SHA512,
    }
}

/// Returns SCRAM's SaltedPassword. Takes some milliseconds.
pub fn salt_password(
    mechanism: ScramMechanism,
    password: &[u8],
    salt: &[u8],
    iterations: NonZeroU32,
) -> Vec<u8> {
    let stretch = match mechanism {
        ScramMechanism::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
        ScramMechanism::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
    };
    let mut salted = vec![0; hmac_algorithm(mechanism).digest_algorithm().output_len()];
    pbkdf2::derive(stretch, iterations, salt, password, &mut salted);
    salted
}

/// Returns the ClientKey of a salted password, along with the stored keys.
pub fn derive_keys(mechanism: ScramMechanism, salted: &[u8]) -> (hmac::Tag, ScramKeys) {
    let algorithm = hmac_algorithm(mechanism);
    let salted = hmac::Key::new(algorithm, salted);
    let client = hmac::sign(&salted, b"Client Key");
    let stored = digest::digest(algorithm.digest_algorithm(), client.as_ref()).as_ref().to_vec();
    (client, ScramKeys { stored, server: hmac::sign(&salted, b"Server Key").as_ref().to_vec() })
}

/// Whether a credential was derived from this password. Takes some milliseconds.
pub fn matches(mechanism: ScramMechanism, known: &ScramCredential, password: &[u8]) -> bool {
    find_matching(mechanism, std::slice::from_ref(known), password).is_some()
}

/// Returns the credential that was derived from this password. All have one salt, so the time does not reveal their number.
pub fn find_matching<'a>(
    mechanism: ScramMechanism,
    known: &'a [ScramCredential],
    password: &[u8],
) -> Option<&'a ScramCredential> {
    let ScramCredential { salt, iterations, .. } = known.first()?;
    let (_, keys) = derive_keys(mechanism, &salt_password(mechanism, password, salt, *iterations));
    known
        .iter()
        .find(|known| constant_time::verify_slices_are_equal(&keys.stored, &known.keys.stored).is_ok())
}
