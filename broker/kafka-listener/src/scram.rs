//! The broker's half of SCRAM (RFC 5802), without channel binding.
//!
//! ```text
//! client   n,,n=USER,r=NONCE
//! broker   r=NONCE+MORE,s=SALT,i=ITERATIONS
//! client   c=biws,r=NONCE+MORE,p=PROOF
//! broker   v=SIGNATURE
//! ```

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quire_engine::controller::image::logins::{ScramCredential, ScramMechanism};
use quire_handlers::passwords::WRONG_CREDENTIALS;
use quire_kafka::password;
use quire_kafka::scram::{parse_attributes, sign, xor};

pub(super) const AUTHZID_MISMATCH: &str = "a user cannot act as another one";
const MALFORMED_TEXT: &str = "the SCRAM message is malformed";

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
    credential: &'a ScramCredential,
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
    pub(super) fn new(
        first: &'a ClientFirst<'a>,
        credential: &'a ScramCredential,
        own_nonce: &str,
    ) -> Challenge<'a> {
        let nonce = format!("{}{own_nonce}", first.nonce);
        let message =
            format!("r={nonce},s={},i={}", STANDARD.encode(&credential.salt), credential.iterations);
        Challenge { message, first, credential, nonce }
    }

    /// Returns the same challenge for the password that a rotation has replaced, which has the same salt.
    pub(super) fn for_old_credential(self, credential: &'a ScramCredential) -> Challenge<'a> {
        Challenge { credential, ..self }
    }

    /// Checks the client's last message, and returns the broker's.
    pub(super) fn verify(&self, mechanism: ScramMechanism, last: &str) -> Result<String, &'static str> {
        let (proven, proof) = last.rsplit_once(",p=").ok_or(MALFORMED_TEXT)?;
        let [binding, nonce] = parse_attributes(proven, ["c=", "r="]).ok_or(MALFORMED_TEXT)?;
        let proof = STANDARD.decode(proof).map_err(|_| MALFORMED_TEXT)?;
        let keys = &self.credential.keys;
        // librdkafka before 2.6.1 prepends its own nonce a second time.
        let is_ours = nonce == self.nonce || nonce.strip_prefix(self.first.nonce) == Some(&self.nonce);
        if !is_ours || binding != STANDARD.encode(self.first.header) || proof.len() != keys.stored.len() {
            return Err(MALFORMED_TEXT);
        }
        let auth_message = [self.first.bare, &self.message, proven].join(",");
        let client_key = xor(&proof, sign(mechanism, &keys.stored, &auth_message).as_ref());
        let stored = digest::digest(password::hmac_algorithm(mechanism).digest_algorithm(), &client_key);
        verify_slices_are_equal(stored.as_ref(), &keys.stored).map_err(|_| WRONG_CREDENTIALS)?;
        Ok(format!("v={}", STANDARD.encode(sign(mechanism, &keys.server, &auth_message))))
    }
}
