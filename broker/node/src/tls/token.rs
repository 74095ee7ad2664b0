//! Join tokens: the fingerprint of the cluster's certificate authority, and a single-use secret.
//!
//! `quire-join-1-<fingerprint>-<secret>`, both 32 hex digits: too long to guess or forge, yet easy to type.

use std::fmt;
use std::str::FromStr;

use quire_base::hex::{hex, unhex};
use quire_base::random::random;
use quire_engine::controller::image::tokens::token_id;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

const PREFIX: &str = "quire-join-1-";
const LEN: usize = 16;

/// A hash of the certificate of a cluster's authority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint([u8; LEN]);

/// A join token.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// Identifies the certificate authority of the cluster to join.
    pub fingerprint: Fingerprint,
    pub secret: [u8; LEN],
}

/// The text is not a join token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidToken {
    /// The text lacks the prefix.
    #[error("a join token begins with {PREFIX}")]
    Other,
    /// The token is truncated or mistyped.
    #[error("the join token is incomplete or mistyped: two groups of 32 hexadecimal digits follow {PREFIX}")]
    Incomplete,
}

impl Fingerprint {
    #[doc(hidden)]
    pub fn of(authority: &CertificateDer<'_>) -> Fingerprint {
        let mut bytes = [0; LEN];
        bytes.copy_from_slice(&blake3::hash(authority).as_bytes()[..LEN]);
        Fingerprint(bytes)
    }

    /// Returns the fingerprint of a PEM certificate; `None` if the text is not a certificate.
    #[doc(hidden)]
    pub fn of_pem(authority_pem: &str) -> Option<Fingerprint> {
        CertificateDer::from_pem_slice(authority_pem.as_bytes()).ok().map(|der| Fingerprint::of(&der))
    }
}

impl JoinToken {
    #[doc(hidden)]
    pub fn generate(fingerprint: Fingerprint) -> JoinToken {
        JoinToken { fingerprint, secret: random() }
    }

    /// Returns the id by which the token is listed and withdrawn. The id is not secret.
    pub fn id(&self) -> String {
        token_id(&self.hash())
    }

    /// Returns the hash that the metadata stores.
    #[doc(hidden)]
    pub fn hash(&self) -> [u8; 32] {
        hash(&self.secret)
    }
}

/// Returns the hash of a secret that the metadata stores.
pub fn hash(secret: &[u8]) -> [u8; 32] {
    blake3::derive_key("quire 2026-11-26 secret of a join token", secret)
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken").field("fingerprint", &self.fingerprint).finish_non_exhaustive()
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}-{}", self.fingerprint, hex(&self.secret))
    }
}

impl FromStr for JoinToken {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<JoinToken, InvalidToken> {
        let rest = text.trim().strip_prefix(PREFIX).ok_or(InvalidToken::Other)?;
        let (fingerprint, secret) = rest.split_once('-').ok_or(InvalidToken::Incomplete)?;
        let fingerprint = unhex(fingerprint).map(Fingerprint).ok_or(InvalidToken::Incomplete)?;
        Ok(JoinToken { fingerprint, secret: unhex(secret).ok_or(InvalidToken::Incomplete)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_round_trips_and_debug_hides_the_secret() {
        let token = JoinToken::generate(Fingerprint([0xab; LEN]));
        let text = token.to_string();
        assert_eq!(format!(" {text}\n").parse(), Ok(token.clone()));
        assert!(!format!("{token:?}").contains(&hex(&token.secret)));
        assert_eq!(text[..text.len() - 1].parse::<JoinToken>(), Err(InvalidToken::Incomplete));
        assert_eq!(text.replace("ab-", "xy-").parse::<JoinToken>(), Err(InvalidToken::Incomplete));
        assert_eq!("hunter2".parse::<JoinToken>(), Err(InvalidToken::Other));
    }
}
