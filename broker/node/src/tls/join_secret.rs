//! A secret that all brokers of a cluster have, in place of join tokens.
//!
//! The secret is never sent. Each end of a connection sends a proof: a keyed hash of keying material that TLS exports for this connection
//! alone. A proof is therefore of no use on another connection, and a relay between two brokers cannot pass it on.

use std::fmt;

use quinn::Connection;

/// The key that is derived from the secret.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinSecret([u8; 32]);

/// The side that sends a proof. The two proofs differ, so that one side cannot echo the other's.
#[derive(Debug, Clone, Copy)]
pub enum Prover {
    Client,
    Server,
}

impl JoinSecret {
    /// A server that receives a proof can test guesses offline, so a password is not enough.
    pub(crate) const CHARACTERS_MIN: usize = 32;

    /// Ignores surrounding white space. `None` if the text is too short.
    pub fn new(text: &str) -> Option<JoinSecret> {
        let text = text.trim();
        (text.chars().count() >= JoinSecret::CHARACTERS_MIN).then(|| {
            JoinSecret(blake3::derive_key("quire 2026-12-26 secret of the members", text.as_bytes()))
        })
    }

    /// Computes the proof for an established connection.
    pub fn prove(&self, prover: Prover, connection: &Connection) -> blake3::Hash {
        let context: &[u8] = match prover {
            Prover::Client => b"client",
            Prover::Server => b"server",
        };
        let mut exported = [0; 32];
        connection
            .export_keying_material(&mut exported, b"EXPORTER-quire-join", context)
            .expect("TLS exports 32 bytes once the handshake is complete");
        blake3::keyed_hash(&self.0, &exported)
    }

    /// Checks a proof in constant time.
    pub fn verify(&self, prover: Prover, connection: &Connection, proof: &[u8]) -> bool {
        self.prove(prover, connection) == *proof
    }

    /// Returns the hash that identifies one join attempt in the metadata. No join token has this hash, so the
    /// nonce alone admits no broker.
    pub fn token_hash(&self, nonce: &[u8]) -> [u8; 32] {
        let key = blake3::derive_key("quire 2026-12-26 attempt of a member to join", &self.0);
        *blake3::keyed_hash(&key, nonce).as_bytes()
    }
}

impl fmt::Debug for JoinSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinSecret")
    }
}
