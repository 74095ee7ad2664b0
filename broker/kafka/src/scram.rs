//! The client's half of SCRAM (RFC 5802), and the parts that the broker's half in `kafka-listener/src/scram.rs` shares.

use std::num::NonZeroU32;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quire_base::random::random;
use quire_engine::controller::image::logins::ScramMechanism;
use quire_protocol::limits;

use crate::password;

/// The client uses no channel binding, and acts as no other user.
const GS2_HEADER: &str = "n,,";

pub(super) fn client_first(user: &str, nonce: &str) -> String {
    format!("{GS2_HEADER}n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C"))
}

/// Returns a client's last message and the reply that it expects. It computes for milliseconds.
pub(super) fn client_final(
    mechanism: ScramMechanism,
    password: &str,
    first: &str,
    challenge: &str,
) -> Result<(String, String), String> {
    let malformed = "the broker's SCRAM message is malformed";
    let bare = &first[GS2_HEADER.len()..];
    let [_, own_nonce] = parse_attributes(bare, ["n=", "r="]).ok_or("the user's name is empty")?;
    let [nonce, salt, iterations] = parse_attributes(challenge, ["r=", "s=", "i="])
        .filter(|[nonce, ..]| nonce.starts_with(own_nonce))
        .ok_or(malformed)?;
    let iterations: NonZeroU32 = iterations.parse().map_err(|_| malformed)?;
    // With fewer iterations, the broker could guess the password cheaply from the proof.
    let min = limits::SCRAM_ITERATIONS_MIN;
    let max = limits::SCRAM_ITERATIONS_MAX;
    if !(min..=max).contains(&iterations.get()) {
        return Err(format!(
            "the broker asks for {iterations} SCRAM iterations; set the password again with {min} to {max}"
        ));
    }
    let salt = STANDARD.decode(salt).map_err(|_| malformed)?;
    let salted = password::salt_password(mechanism, password.as_bytes(), &salt, iterations);
    let (client_key, keys) = password::derive_keys(mechanism, &salted);
    let proven = format!("c={},r={nonce}", STANDARD.encode(GS2_HEADER));
    let auth_message = [bare, challenge, &proven].join(",");
    let proof =
        STANDARD.encode(xor(client_key.as_ref(), sign(mechanism, &keys.stored, &auth_message).as_ref()));
    Ok((
        format!("{proven},p={proof}"),
        format!("v={}", STANDARD.encode(sign(mechanism, &keys.server, &auth_message))),
    ))
}

pub fn generate_nonce() -> String {
    format!("{:032x}", u128::from_le_bytes(random()))
}

/// Returns the values of a message's first attributes, if they have these names and none is empty.
pub fn parse_attributes<'a, const N: usize>(message: &'a str, names: [&str; N]) -> Option<[&'a str; N]> {
    let values = message
        .split(',')
        .zip(names)
        .map(|(field, name)| field.strip_prefix(name).filter(|value| !value.is_empty()));
    values.collect::<Option<Vec<_>>>()?.try_into().ok()
}

pub fn sign(mechanism: ScramMechanism, key: &[u8], auth_message: &str) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(password::hmac_algorithm(mechanism), key), auth_message.as_bytes())
}

pub fn xor(one: &[u8], other: &[u8]) -> Vec<u8> {
    one.iter().zip(other).map(|(one, other)| one ^ other).collect()
}
