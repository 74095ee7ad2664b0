//! Generates a user's key with the cryptography provider that the crate's features choose.

/// An ECDSA key on the curve P-256.
pub(super) struct UserKey {
    pub(super) pkcs8: Vec<u8>,
    pub(super) public_key: Vec<u8>,
}

impl UserKey {
    #[cfg(feature = "aws-lc-rs")]
    pub(super) fn generate() -> Result<UserKey, aws_lc_rs::error::Unspecified> {
        use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};

        let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING)?;
        let pkcs8 = pair.to_pkcs8v1()?;
        Ok(UserKey { pkcs8: pkcs8.as_ref().to_vec(), public_key: pair.public_key().as_ref().to_vec() })
    }

    #[cfg(not(feature = "aws-lc-rs"))]
    pub(super) fn generate() -> Result<UserKey, ring::error::Unspecified> {
        use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};

        let random = ring::rand::SystemRandom::new();
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &random)?;
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, pkcs8.as_ref(), &random)?;
        Ok(UserKey { pkcs8: pkcs8.as_ref().to_vec(), public_key: pair.public_key().as_ref().to_vec() })
    }
}
