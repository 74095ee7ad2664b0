//! Reads a public key from a JWK's certificate (`x5c`). The key set vouches for it, so its chain and dates are not checked.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use x509_parser::oid_registry::OID_SIG_ED25519;
use x509_parser::public_key::PublicKey;

/// Returns the fields that a JWK has for the certificate's key.
pub(super) fn key_fields(der: &[u8]) -> Option<Value> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let info = certificate.public_key();
    let encode = |bytes: &[u8]| BASE64_STANDARD.encode(bytes);
    if info.algorithm.algorithm == OID_SIG_ED25519 {
        return Some(json!({"kty": "OKP", "crv": "Ed25519", "x": encode(&info.subject_public_key.data)}));
    }

    match info.parsed().ok()? {
        PublicKey::RSA(key) => {
            Some(json!({"kty": "RSA", "n": encode(key.modulus), "e": encode(key.exponent)}))
        }
        PublicKey::EC(point) => {
            let coordinates = point.data().strip_prefix(&[4])?;
            let (x, y) = coordinates.split_at(coordinates.len() / 2);
            // The point of another curve with this size is rejected later.
            let curve = match x.len() {
                32 => "P-256",
                48 => "P-384",
                66 => "P-521",
                _ => return None,
            };
            Some(json!({"kty": "EC", "crv": curve, "x": encode(x), "y": encode(y)}))
        }
        _ => None,
    }
}
