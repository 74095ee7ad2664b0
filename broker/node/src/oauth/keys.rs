//! Parses an issuer's key set (RFC 7517).
//!
//! Providers depart from the standard's spelling: they pad Base64, use its other alphabet, keep a number's sign byte, or drop a
//! coordinate's leading zeros. Each such spelling has only one meaning, so it is accepted.

use std::fmt;
use std::ops::RangeInclusive;

use aws_lc_rs::signature::{self, EcdsaVerificationAlgorithm, ParsedPublicKey};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use jsonwebtoken::Algorithm::{self, ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512};
use jsonwebtoken::{DecodingKey, Header};
use serde_json::Value;

use super::certificate;

/// The sizes that the signature library verifies with.
const RSA_MODULUS_BITS: RangeInclusive<usize> = 2048..=8192;
const RSA_EXPONENT_BITS: RangeInclusive<usize> = 2..=33;
/// The most unusable keys that are reported, so that an issuer cannot flood the log.
const UNUSABLE_KEYS_MAX: usize = 32;
const SHOWN_ID_CHARS_MAX: usize = 128;
const WRONG_ALGORITHM: &str = "its field alg is not a supported signature algorithm for this key";

/// An issuer's keys for signatures.
#[derive(Default)]
pub(super) struct KeySet {
    pub(super) usable: Vec<Key>,
    pub(super) unusable: Vec<UnusableKey>,
}

pub(super) struct Key {
    id: Option<String>,
    public: PublicKey,
}

enum PublicKey {
    Common(DecodingKey, Vec<Algorithm>),
    /// `jsonwebtoken` lacks this algorithm.
    Es512(ParsedPublicKey),
}

/// A published key that verifies no token.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct UnusableKey {
    pub(super) id: Option<String>,
    /// The position in the set, from 1.
    number: usize,
    why: String,
}

impl KeySet {
    /// Returns `None` if `json` is not a key set. Keys for encryption are skipped, because many providers publish one.
    pub(super) fn parse(json: &[u8]) -> Option<KeySet> {
        let (document, mut keys) = (serde_json::from_slice::<Value>(json).ok()?, KeySet::default());
        for (jwk, number) in document["keys"].as_array()?.iter().zip(1..) {
            if text(jwk, "use") == Some("enc") {
                continue;
            }
            match Key::parse(jwk) {
                Ok(key) => keys.usable.push(key),
                Err(why) if keys.unusable.len() < UNUSABLE_KEYS_MAX => {
                    keys.unusable.push(UnusableKey { id: key_id(jwk), number, why })
                }
                Err(_) => {}
            }
        }
        Some(keys)
    }

    pub(super) fn count(&self) -> usize {
        self.usable.len()
    }
}

impl Key {
    /// Returns the key if it fits the header's algorithm and key id.
    pub(super) fn for_header(&self, header: &Header) -> Option<&DecodingKey> {
        let PublicKey::Common(public, algorithms) = &self.public else { return None };
        (algorithms.contains(&header.alg) && self.fits_id(header.kid.as_deref())).then_some(public)
    }

    pub(super) fn for_es512(&self, id: Option<&str>) -> Option<&ParsedPublicKey> {
        let PublicKey::Es512(public) = &self.public else { return None };
        self.fits_id(id).then_some(public)
    }

    fn fits_id(&self, id: Option<&str>) -> bool {
        id.is_none() || self.id.is_none() || id == self.id.as_deref()
    }

    fn parse(jwk: &Value) -> Result<Key, String> {
        if text(jwk, "use").is_some_and(|purpose| purpose != "sig") {
            return Err("its field use is not \"sig\"".into());
        }
        let jwk = &with_certificate_key(jwk)?;
        let kind = text(jwk, "kty");
        // The key's type in this field restricts nothing.
        let only = text(jwk, "alg").filter(|only| Some(*only) != kind);

        let (public, mut algorithms) = match (kind, text(jwk, "crv")) {
            (Some("RSA"), _) => (rsa_key(jwk)?, vec![RS256, RS384, RS512, PS256, PS384, PS512]),
            (Some("EC"), Some("P-256")) => {
                let point = ecdsa_key(jwk, 32, &signature::ECDSA_P256_SHA256_FIXED)?;
                (DecodingKey::from_ec_der(point.as_ref()), vec![ES256])
            }
            (Some("EC"), Some("P-384")) => {
                let point = ecdsa_key(jwk, 48, &signature::ECDSA_P384_SHA384_FIXED)?;
                (DecodingKey::from_ec_der(point.as_ref()), vec![ES384])
            }
            (Some("EC"), Some("P-521")) if only.is_some_and(|only| only != "ES512") => {
                return Err(WRONG_ALGORITHM.into());
            }
            (Some("EC"), Some("P-521")) => {
                let point = ecdsa_key(jwk, 66, &signature::ECDSA_P521_SHA512_FIXED)?;
                return Ok(Key { id: key_id(jwk), public: PublicKey::Es512(point) });
            }
            (Some("OKP"), Some("Ed25519")) => (ed25519_key(jwk)?, vec![EdDSA]),
            (Some("EC" | "OKP"), _) => return Err("its curve is not P-256, P-384, P-521 or Ed25519".into()),
            (Some("oct"), _) => return Err("it is a shared secret".into()),
            _ => return Err("its field kty is not RSA, EC or OKP".into()),
        };

        if let Some(only) = only {
            algorithms.retain(|algorithm| only.parse::<Algorithm>().is_ok_and(|only| only == *algorithm));
        }
        if algorithms.is_empty() {
            return Err(WRONG_ALGORITHM.into());
        }
        Ok(Key { id: key_id(jwk), public: PublicKey::Common(public, algorithms) })
    }
}

impl fmt::Display for UnusableKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.id {
            Some(id) => write!(f, "key {:?}", id.chars().take(SHOWN_ID_CHARS_MAX).collect::<String>())?,
            None => write!(f, "key number {}", self.number)?,
        }
        write!(f, " of oauth.jwks cannot be used: {}", self.why)
    }
}

/// Adds the key of the first certificate to a JWK that has no key of its own.
fn with_certificate_key(jwk: &Value) -> Result<Value, String> {
    let Some(first) = jwk["x5c"][0].as_str() else { return Ok(jwk.clone()) };
    if text(jwk, "n").or(text(jwk, "x")).is_some() {
        return Ok(jwk.clone());
    }

    let mut complete = certificate::key_fields(&decode_base64(first, "x5c")?)
        .ok_or("its field x5c has no certificate with a supported key")?;
    for field in ["kid", "alg"] {
        complete[field] = jwk[field].clone();
    }
    Ok(complete)
}

fn rsa_key(jwk: &Value) -> Result<DecodingKey, String> {
    let odd_number = |field: &str, name: &str, allowed: RangeInclusive<usize>| {
        let number = number(jwk, field)?;
        let bits = number.first().map_or(0, |first| 8 * number.len() - first.leading_zeros() as usize);
        if !allowed.contains(&bits) {
            return Err(format!(
                "its {name} has {bits} bits, and needs {} to {}",
                allowed.start(),
                allowed.end()
            ));
        }
        if number.last().is_some_and(|last| last & 1 == 0) {
            return Err(format!("its {name} is even"));
        }
        Ok(number)
    };
    let modulus = odd_number("n", "modulus", RSA_MODULUS_BITS)?;
    Ok(DecodingKey::from_rsa_raw_components(&modulus, &odd_number("e", "exponent", RSA_EXPONENT_BITS)?))
}

fn ecdsa_key(
    jwk: &Value,
    coordinate_len: usize,
    curve: &'static EcdsaVerificationAlgorithm,
) -> Result<ParsedPublicKey, String> {
    // The tag of an uncompressed point.
    let mut point = vec![4];
    for field in ["x", "y"] {
        let coordinate = number(jwk, field)?;
        point.resize(point.len() + coordinate_len.saturating_sub(coordinate.len()), 0);
        point.extend(coordinate);
    }
    ParsedPublicKey::new(curve, &point).map_err(|_| "its point is not on its curve".into())
}

fn ed25519_key(jwk: &Value) -> Result<DecodingKey, String> {
    let point: [u8; 32] = bytes(jwk, "x")?.try_into().map_err(|_| "its field x does not have 32 bytes")?;
    Ok(DecodingKey::from_ed_der(&point))
}

fn key_id(jwk: &Value) -> Option<String> {
    text(jwk, "kid").map(str::to_owned).or_else(|| jwk["kid"].as_number().map(ToString::to_string))
}

/// Returns a big-endian number without leading zeros.
fn number(jwk: &Value, field: &str) -> Result<Vec<u8>, String> {
    Ok(bytes(jwk, field)?.into_iter().skip_while(|byte| *byte == 0).collect())
}

fn bytes(jwk: &Value, field: &str) -> Result<Vec<u8>, String> {
    let given = text(jwk, field).ok_or_else(|| format!("it lacks the field {field}"))?;
    decode_base64(given, field)
}

fn decode_base64(given: &str, field: &str) -> Result<Vec<u8>, String> {
    let url_safe = given.replace('+', "-").replace('/', "_").replace(['\r', '\n'], "");
    BASE64_URL_SAFE_NO_PAD
        .decode(url_safe.trim_end_matches('='))
        .map_err(|_| format!("its field {field} is not Base64"))
}

/// An empty field counts as absent.
fn text<'a>(jwk: &'a Value, field: &str) -> Option<&'a str> {
    jwk[field].as_str().filter(|text| !text.is_empty())
}
