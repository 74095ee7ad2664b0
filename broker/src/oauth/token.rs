//! Verifies a JSON Web Token against a key set. No error quotes a part of the token.

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{Jwk, KeyAlgorithm, PublicKeyUse};
use jsonwebtoken::{AlgorithmFamily, DecodingKey, Header, Validation};
use quire_protocol::Timestamp;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::config::OAuthConfig;

/// The most keys that are tried for one token. A token without a key id fits every key of its algorithm.
const KEYS_TRIED_MAX: usize = 8;
const MALFORMED: TokenError =
    TokenError::Invalid("the token is not a JWT with a supported signature algorithm");

/// An issuer's public keys for signatures.
#[derive(Default)]
pub(super) struct KeySet(Vec<Key>);

struct Key {
    id: Option<String>,
    /// The only algorithm that the key is for, if the issuer names one.
    algorithm: Option<KeyAlgorithm>,
    public: DecodingKey,
}

/// The facts of a valid token.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct VerifiedToken {
    pub(crate) principal: String,
    pub(crate) expires_at: Timestamp,
    /// The expiry plus the leeway.
    pub(crate) accepted_until: Timestamp,
}

/// Why a token was not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TokenError {
    /// No known key verifies the signature.
    UnknownKey,
    /// As `UnknownKey`, but the issuer's current keys could not be loaded, so the token may be valid.
    KeysUnavailable,
    /// The client gets this message.
    Invalid(&'static str),
}

impl KeySet {
    /// Parses a JWKS (RFC 7517); `None` if it is not one. Skips keys that are symmetric, for encryption, or of an unknown type.
    pub(super) fn parse(json: &[u8]) -> Option<KeySet> {
        #[derive(Deserialize)]
        struct Listed {
            keys: Vec<Value>,
        }
        let keys = serde_json::from_slice::<Listed>(json).ok()?.keys.into_iter().filter_map(|key| {
            let jwk: Jwk = serde_json::from_value(key).ok()?;
            let public = DecodingKey::from_jwk(&jwk).ok()?;
            let signs = matches!(jwk.common.public_key_use, None | Some(PublicKeyUse::Signature));
            (signs && public.family() != AlgorithmFamily::Hmac).then_some(Key {
                id: jwk.common.key_id,
                algorithm: jwk.common.key_algorithm,
                public,
            })
        });
        Some(KeySet(keys.collect()))
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn verify(
        &self,
        token: &str,
        config: &OAuthConfig,
        now: Timestamp,
    ) -> Result<VerifiedToken, TokenError> {
        let header = jsonwebtoken::decode_header(token).map_err(|_| MALFORMED)?;
        if header.alg.family() == AlgorithmFamily::Hmac {
            return Err(TokenError::Invalid(
                "the token is signed with a shared secret; the issuer must use a private key",
            ));
        }
        let mut validation = Validation::new(header.alg);
        validation.set_issuer(&[&config.issuer]);
        validation.set_audience(&config.audiences);
        validation.set_required_spec_claims(&["iss", "aud"]);
        // The crate would read the system's clock.
        validation.validate_exp = false;
        for key in self.0.iter().filter(|key| key.fits(&header)).take(KEYS_TRIED_MAX) {
            let why = match jsonwebtoken::decode(token, &key.public, &validation)
                .map_err(|error| error.into_kind())
            {
                Ok(decoded) => {
                    return check_claims(&decoded.claims, config, now).map_err(TokenError::Invalid);
                }
                Err(ErrorKind::InvalidSignature) => continue,
                Err(ErrorKind::InvalidIssuer) => "the token's claim iss is not the broker's oauth.issuer",
                Err(ErrorKind::InvalidAudience) => {
                    "the token's claim aud has none of the broker's oauth.audiences"
                }
                Err(ErrorKind::MissingRequiredClaim(_)) => {
                    "the token lacks the claim iss or aud, or it has the wrong type"
                }
                Err(_) => return Err(MALFORMED),
            };
            return Err(TokenError::Invalid(why));
        }
        Err(TokenError::UnknownKey)
    }
}

impl Key {
    fn fits(&self, header: &Header) -> bool {
        self.public.family() == header.alg.family()
            && self.algorithm.is_none_or(|only| only == KeyAlgorithm::from(header.alg))
            && (header.kid.is_none() || header.kid == self.id)
    }
}

fn check_claims(
    claims: &Map<String, Value>,
    config: &OAuthConfig,
    now: Timestamp,
) -> Result<VerifiedToken, &'static str> {
    let time = |seconds: &Value| seconds.as_f64().map(|seconds| Timestamp((seconds * 1000.0) as i64));
    let leeway_ms = config.leeway.as_millis() as i64;
    let expires_at = claims.get("exp").and_then(time).ok_or("the token lacks a number in the claim exp")?;
    let accepted_until = Timestamp(expires_at.0.saturating_add(leeway_ms));
    if accepted_until <= now {
        return Err("the token has expired");
    }
    if claims.get("nbf").is_some_and(|start| time(start).is_none_or(|start| start.0 > now.0 + leeway_ms)) {
        return Err("the token is not valid yet: compare the clocks of issuer and broker");
    }
    let principal = claims.get(&config.principal_claim).and_then(Value::as_str);
    let principal = principal
        .ok_or("the claim that the broker's oauth.principal_claim names is missing or not a string")?;
    Ok(VerifiedToken { principal: principal.to_owned(), expires_at, accepted_until })
}
