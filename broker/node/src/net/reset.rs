//! QUIC stateless resets. A restarted broker responds to a packet of an unknown connection with a token that
//! only it and the client know, and the client reconnects at once.
//!
//! For that, the token key and the set of accepted connection ids must survive a restart.

use std::time::Duration;

use quinn::crypto::{CryptoError, HmacKey};
use quinn::{ConnectionId, ConnectionIdGenerator};
use quire_base::random::random;

const CONNECTION_ID_LEN: usize = 8;

/// The key from which stateless reset tokens are derived.
#[derive(Clone, PartialEq, Eq)]
pub struct ResetKey(pub [u8; ResetKey::LEN]);

impl ResetKey {
    pub const LEN: usize = blake3::KEY_LEN;
}

impl std::fmt::Debug for ResetKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ResetKey")
    }
}

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        signature_out.copy_from_slice(blake3::keyed_hash(&self.0, data).as_bytes());
    }

    fn signature_len(&self) -> usize {
        blake3::OUT_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        let given = <[u8; blake3::OUT_LEN]>::try_from(signature).map_err(|_| CryptoError)?;
        // Hashes are compared in constant time.
        match blake3::keyed_hash(&self.0, data) == blake3::Hash::from(given) {
            true => Ok(()),
            false => Err(CryptoError),
        }
    }
}

/// Generates connection ids that a restarted broker accepts too, unlike those of quinn's default generator.
pub(super) struct RandomConnectionIds;

impl ConnectionIdGenerator for RandomConnectionIds {
    fn generate_cid(&mut self) -> ConnectionId {
        ConnectionId::new(&random::<CONNECTION_ID_LEN>())
    }

    fn cid_len(&self) -> usize {
        CONNECTION_ID_LEN
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}
