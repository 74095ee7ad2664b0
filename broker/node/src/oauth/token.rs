//! Verifies a JSON Web Token against a key set. No error quotes a part of the token.
//!
//! The signature must be RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, ES512 or EdDSA. `iss` must equal the issuer, and `aud`
//! must have one of the audiences. `exp` is required, and `exp` and `nbf` have the configured leeway. Scopes are ignored.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{AlgorithmFamily, Validation};
use quire_protocol::Timestamp;
use serde_json::{Map, Value};

use super::keys::KeySet;
use crate::config::OAuthConfig;

/// The most keys that are tried for one token. A token without a key id fits every key of its algorithm.
const KEYS_TRIED_MAX: usize = 8;
const WRONG_ISSUER: &str = "the token's claim iss is not the broker's oauth.issuer";
const MALFORMED: TokenError =
    TokenError::Invalid("the token is not a JWT with a supported signature algorithm");

/// The facts of a valid token.
#[derive(Debug, PartialEq, Eq)]
pub struct VerifiedToken {
    pub principal: String,
    pub expires_at: Timestamp,
    /// The expiry plus the leeway.
    pub accepted_until: Timestamp,
}

/// Why a token was not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenError {
    /// No known key verifies the signature.
    UnknownKey,
    /// The token names a key that the issuer publishes and the broker cannot use.
    UnusableKey,
    /// As `UnknownKey`, but the issuer's current keys could not be loaded, so the token may be valid.
    KeysUnavailable,
    /// The token has expired or is not valid yet, unless the broker's clock is wrong. It has the message for the client.
    OutsideLifetime(&'static str),
    /// The client gets this message.
    Invalid(&'static str),
}

impl KeySet {
    pub(super) fn verify(
        &self,
        token: &str,
        config: &OAuthConfig,
        now: Timestamp,
    ) -> Result<VerifiedToken, TokenError> {
        let Ok(header) = jsonwebtoken::decode_header(token) else {
            return self.verify_es512(token, config, now);
        };
        if header.alg.family() == AlgorithmFamily::Hmac {
            return Err(TokenError::Invalid(
                "the token is signed with a shared secret; the issuer must use a private key",
            ));
        }
        let mut validation = Validation::new(header.alg);
        validation.set_issuer(&[&config.issuer]);
        validation.validate_aud = false;
        validation.set_required_spec_claims(&["iss"]);
        // The crate would read the system's clock.
        validation.validate_exp = false;
        for key in self.usable.iter().filter_map(|key| key.for_header(&header)).take(KEYS_TRIED_MAX) {
            let why = match jsonwebtoken::decode(token, key, &validation).map_err(|error| error.into_kind()) {
                Ok(decoded) => {
                    return check_claims(&decoded.claims, config, now);
                }
                Err(ErrorKind::InvalidSignature) => continue,
                Err(ErrorKind::InvalidIssuer) => WRONG_ISSUER,
                Err(ErrorKind::MissingRequiredClaim(_)) => {
                    "the token lacks the claim iss, or it has the wrong type"
                }
                Err(_) => return Err(MALFORMED),
            };
            return Err(TokenError::Invalid(why));
        }
        Err(self.missing_key_error(header.kid.as_deref()))
    }

    /// `jsonwebtoken` cannot parse the header of such a token. No extension of the header is accepted.
    fn verify_es512(
        &self,
        token: &str,
        config: &OAuthConfig,
        now: Timestamp,
    ) -> Result<VerifiedToken, TokenError> {
        let (message, signature) = token.rsplit_once('.').ok_or(MALFORMED)?;
        let (header, claims) = message.split_once('.').ok_or(MALFORMED)?;
        let header = decode_object(header)?;
        let has_extension = header.contains_key("crit") || header.contains_key("b64");
        if has_extension || header.get("alg").and_then(Value::as_str) != Some("ES512") {
            return Err(MALFORMED);
        }

        let signature = BASE64_URL_SAFE_NO_PAD.decode(signature).map_err(|_| MALFORMED)?;
        let id = header.get("kid").and_then(Value::as_str);
        let mut keys = self.usable.iter().filter_map(|key| key.for_es512(id)).take(KEYS_TRIED_MAX);
        if !keys.any(|key| key.verify_sig(message.as_bytes(), &signature).is_ok()) {
            return Err(self.missing_key_error(id));
        }

        let claims = decode_object(claims)?;
        if claims.get("iss").and_then(Value::as_str) != Some(config.issuer.as_str()) {
            return Err(TokenError::Invalid(WRONG_ISSUER));
        }
        check_claims(&claims, config, now)
    }

    fn missing_key_error(&self, id: Option<&str>) -> TokenError {
        let is_unusable = id.is_some() && self.unusable.iter().any(|key| key.id.as_deref() == id);
        if is_unusable { TokenError::UnusableKey } else { TokenError::UnknownKey }
    }
}

fn decode_object(part: &str) -> Result<Map<String, Value>, TokenError> {
    let json = BASE64_URL_SAFE_NO_PAD.decode(part).map_err(|_| MALFORMED)?;
    serde_json::from_slice(&json).map_err(|_| MALFORMED)
}

fn check_claims(
    claims: &Map<String, Value>,
    config: &OAuthConfig,
    now: Timestamp,
) -> Result<VerifiedToken, TokenError> {
    check_audience(claims, config).map_err(TokenError::Invalid)?;
    let time = |seconds: &Value| seconds.as_f64().map(|seconds| Timestamp((seconds * 1000.0) as i64));
    let leeway_ms = config.leeway.as_millis() as i64;
    let expires_at = claims
        .get("exp")
        .and_then(time)
        .ok_or(TokenError::Invalid("the token lacks a number in the claim exp"))?;
    let accepted_until = Timestamp(expires_at.0.saturating_add(leeway_ms));
    if accepted_until <= now {
        return Err(TokenError::OutsideLifetime("the token has expired by the broker's clock"));
    }
    if claims.get("nbf").is_some_and(|start| time(start).is_none_or(|start| start.0 > now.0 + leeway_ms)) {
        return Err(TokenError::OutsideLifetime(
            "the token is not valid yet: compare the clocks of issuer and broker",
        ));
    }
    let principal = claims.get(&config.principal_claim).and_then(Value::as_str);
    let principal = principal.ok_or(TokenError::Invalid(
        "the claim that the broker's oauth.principal_claim names is missing or not a string",
    ))?;
    Ok(VerifiedToken { principal: principal.to_owned(), expires_at, accepted_until })
}

fn check_audience(claims: &Map<String, Value>, config: &OAuthConfig) -> Result<(), &'static str> {
    // Cognito puts the app client into `aud` of its ID tokens, and into `client_id` of its access tokens.
    let is_cognito_access =
        !claims.contains_key("aud") && claims.get("token_use").is_some_and(|it| it == "access");
    let claim =
        config.audience_claim.as_deref().unwrap_or(if is_cognito_access { "client_id" } else { "aud" });
    let audiences = match claims.get(claim) {
        Some(one @ Value::String(_)) => std::slice::from_ref(one),
        Some(Value::Array(all)) if all.iter().all(Value::is_string) => all,
        _ => {
            return Err(
                "the token lacks the claim for its audience, or it has the wrong type: see the broker's oauth.audience_claim",
            );
        }
    };
    let is_accepted = audiences.iter().any(|found| config.audiences.iter().any(|wanted| found == wanted));
    is_accepted.then_some(()).ok_or("the token's audience is none of the broker's oauth.audiences")
}
