//! The messages of SCRAM (RFC 5802), without channel binding.
//!
//! ```text
//! client   n,,n=USER,r=NONCE
//! broker   r=NONCE+MORE,s=SALT,i=ITERATIONS
//! client   c=biws,r=NONCE+MORE,p=PROOF
//! broker   v=SIGNATURE
//! ```

use std::num::NonZeroU32;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::{digest, hmac};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quire_engine::controller::logins::Password;

use crate::random::random;
use crate::tls::password::Hash;

pub(super) const WRONG_CREDENTIALS: &str = "the user name or the password is wrong";
pub(super) const AUTHZID_MISMATCH: &str = "a user cannot act as another one";
const MALFORMED_TEXT: &str = "the SCRAM message is malformed";
/// The maximum iteration count that our client accepts from a broker.
const ITERATIONS_MAX: u32 = 16_384;

#[derive(Debug)]
pub(super) struct ClientFirst<'a> {
    pub(super) user: String,
    /// The GS2 header, and the rest of the message.
    header: &'a str,
    bare: &'a str,
    nonce: &'a str,
}

/// The broker's first message.
pub(super) struct Challenge<'a> {
    pub(super) message: String,
    first: &'a ClientFirst<'a>,
    password: &'a Password,
    nonce: String,
}

impl<'a> ClientFirst<'a> {
    /// Extensions after the nonce are ignored.
    pub(super) fn parse(message: &'a str) -> Result<ClientFirst<'a>, &'static str> {
        let ["n" | "y", acts_as, bare] = message.splitn(3, ',').collect::<Vec<_>>()[..] else {
            return Err(MALFORMED_TEXT);
        };
        let [user, nonce] = parse_attributes(bare, ["n=", "r="]).ok_or(MALFORMED_TEXT)?;
        if !acts_as.is_empty() && acts_as.strip_prefix("a=") != Some(user) {
            return Err(AUTHZID_MISMATCH);
        }
        let user = user.replace("=2C", ",").replace("=3D", "=");
        Ok(ClientFirst { user, header: &message[..message.len() - bare.len()], bare, nonce })
    }
}

impl<'a> Challenge<'a> {
    pub(super) fn new(first: &'a ClientFirst<'a>, password: &'a Password, own_nonce: &str) -> Challenge<'a> {
        let nonce = format!("{}{own_nonce}", first.nonce);
        let message = format!("r={nonce},s={},i={}", STANDARD.encode(&password.salt), password.iterations);
        Challenge { message, first, password, nonce }
    }

    /// Checks the client's last message, and returns the broker's.
    pub(super) fn verify(&self, hash: Hash, last: &str) -> Result<String, &'static str> {
        let (proven, proof) = last.rsplit_once(",p=").ok_or(MALFORMED_TEXT)?;
        let [binding, nonce] = parse_attributes(proven, ["c=", "r="]).ok_or(MALFORMED_TEXT)?;
        let proof = STANDARD.decode(proof).map_err(|_| MALFORMED_TEXT)?;
        let keys = match hash {
            Hash::Sha256 => &self.password.sha256,
            Hash::Sha512 => &self.password.sha512,
        };
        // librdkafka before 2.6.1 prepends its own nonce a second time.
        let is_ours = nonce == self.nonce || nonce.strip_prefix(self.first.nonce) == Some(&self.nonce);
        if !is_ours || binding != STANDARD.encode(self.first.header) || proof.len() != keys.stored.len() {
            return Err(MALFORMED_TEXT);
        }
        let auth_message = [self.first.bare, &self.message, proven].join(",");
        let client_key = xor(&proof, sign(hash, &keys.stored, &auth_message).as_ref());
        let stored = digest::digest(hash.hmac().digest_algorithm(), &client_key);
        verify_slices_are_equal(stored.as_ref(), &keys.stored).map_err(|_| WRONG_CREDENTIALS)?;
        Ok(format!("v={}", STANDARD.encode(sign(hash, &keys.server, &auth_message))))
    }
}

pub(super) fn client_first(user: &str) -> String {
    format!("n,,n={},r={}", user.replace('=', "=3D").replace(',', "=2C"), nonce())
}

/// Returns a client's last message and the reply that it expects, or `None` if the challenge is malformed.
pub(super) fn client_final(
    hash: Hash,
    password: &str,
    first: &str,
    challenge: &str,
) -> Option<(String, String)> {
    let first = ClientFirst::parse(first).ok()?;
    let [nonce, salt, iterations] = parse_attributes(challenge, ["r=", "s=", "i="])
        .filter(|[nonce, ..]| nonce.starts_with(first.nonce))?;
    let iterations = iterations.parse().ok().filter(|count: &NonZeroU32| count.get() <= ITERATIONS_MAX)?;
    let (client_key, keys) = hash.client_keys(password.as_bytes(), &STANDARD.decode(salt).ok()?, iterations);
    let proven = format!("c={},r={nonce}", STANDARD.encode(first.header));
    let auth_message = [first.bare, challenge, &proven].join(",");
    let proof = STANDARD.encode(xor(client_key.as_ref(), sign(hash, &keys.stored, &auth_message).as_ref()));
    Some((
        format!("{proven},p={proof}"),
        format!("v={}", STANDARD.encode(sign(hash, &keys.server, &auth_message))),
    ))
}

pub(super) fn nonce() -> String {
    format!("{:032x}", u128::from_le_bytes(random()))
}

/// Returns the values of a message's first attributes, if they have these names and none is empty.
fn parse_attributes<'a, const N: usize>(message: &'a str, names: [&str; N]) -> Option<[&'a str; N]> {
    let values = message
        .split(',')
        .zip(names)
        .map(|(field, name)| field.strip_prefix(name).filter(|value| !value.is_empty()));
    values.collect::<Option<Vec<_>>>()?.try_into().ok()
}

fn sign(hash: Hash, key: &[u8], auth_message: &str) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hash.hmac(), key), auth_message.as_bytes())
}

fn xor(one: &[u8], other: &[u8]) -> Vec<u8> {
    one.iter().zip(other).map(|(one, other)| one ^ other).collect()
}
