//! Chooses the faster implementation of AES-GCM for this processor.
//!
//! aws-lc has vector AES only for AVX-512, and ring has it for AVX2. So on processors that have VAES without AVX-512, ring protects
//! QUIC's packets and the records of TLS 1.3. Key exchange, signatures, header protection and TLS 1.2 always use aws-lc, because ring
//! lacks P-521 certificates and the hybrid key exchange.
//!
//! This module does not use rustls' own `ring` feature: with two providers compiled in, rustls panics in every program that
//! names no provider for its other connections.

mod records;

use std::sync::LazyLock;

use ring::aead::{self, Aad, LessSafeKey, UnboundKey};
use rustls::crypto::aws_lc_rs::{self, cipher_suite};
use rustls::crypto::cipher::{AeadKey, Iv, Nonce};
use rustls::crypto::{CipherSuiteCommon, CryptoProvider};
use rustls::quic::{Algorithm, HeaderProtectionKey, PacketKey, Tag};
use rustls::{Error, SupportedCipherSuite, Tls13CipherSuite};

/// Packets that one AES-GCM key may protect (RFC 9001, 6.6).
const PACKETS_PER_KEY_MAX: u64 = 1 << 23;
/// Packets of one connection that may fail authentication (RFC 9001, 6.6).
const FORGERIES_MAX: u64 = 1 << 52;

static AES_GCM_SUITES: [RingGcm; 2] = [
    RingGcm { base: &cipher_suite::TLS13_AES_128_GCM_SHA256, aead: &aead::AES_128_GCM },
    RingGcm { base: &cipher_suite::TLS13_AES_256_GCM_SHA384, aead: &aead::AES_256_GCM },
];
static RING_SUITES: LazyLock<[Tls13CipherSuite; 2]> =
    LazyLock::new(|| AES_GCM_SUITES.each_ref().map(RingGcm::build_suite));

/// The cipher suites of TLS 1.3 in the order of their speed, AES-128-GCM first.
pub fn provider() -> CryptoProvider {
    let [aes_128, aes_256] = match is_ring_faster() {
        true => RING_SUITES.each_ref().map(SupportedCipherSuite::Tls13),
        false => AES_GCM_SUITES.each_ref().map(|aes| *aes.base),
    };
    let cipher_suites = vec![aes_128, aes_256, cipher_suite::TLS13_CHACHA20_POLY1305_SHA256];
    CryptoProvider { cipher_suites, ..aws_lc_rs::default_provider() }
}

#[cfg(target_arch = "x86_64")]
fn is_ring_faster() -> bool {
    is_x86_feature_detected!("vaes")
        && is_x86_feature_detected!("vpclmulqdq")
        && !is_x86_feature_detected!("avx512f")
}

#[cfg(not(target_arch = "x86_64"))]
fn is_ring_faster() -> bool {
    false
}

/// A suite of aws-lc, with ring for the payload of packets and records.
struct RingGcm {
    base: &'static SupportedCipherSuite,
    aead: &'static aead::Algorithm,
}

impl RingGcm {
    fn build_suite(&'static self) -> Tls13CipherSuite {
        let base = self.aws_lc_suite();
        let common = CipherSuiteCommon { ..base.common };
        Tls13CipherSuite { common, aead_alg: self, quic: Some(self), ..*base }
    }

    fn build_key(&self, key: &AeadKey, iv: Iv) -> RingKey {
        let key =
            UnboundKey::new(self.aead, key.as_ref()).expect("rustls derives a key of the cipher's length");
        RingKey { key: LessSafeKey::new(key), iv }
    }

    fn aws_lc_suite(&self) -> &'static Tls13CipherSuite {
        self.base.tls13().expect("it is a suite of TLS 1.3")
    }
}

impl Algorithm for RingGcm {
    fn packet_key(&self, key: AeadKey, iv: Iv) -> Box<dyn PacketKey> {
        Box::new(self.build_key(&key, iv))
    }

    fn header_protection_key(&self, key: AeadKey) -> Box<dyn HeaderProtectionKey> {
        self.aws_lc_suite().quic.expect("QUIC has both sizes of AES-GCM").header_protection_key(key)
    }

    fn aead_key_len(&self) -> usize {
        self.aead.key_len()
    }
}

struct RingKey {
    key: LessSafeKey,
    iv: Iv,
}

impl RingKey {
    /// Unique, because neither a packet number nor a record's sequence number repeats under one key.
    fn nonce(&self, number: u64) -> aead::Nonce {
        aead::Nonce::assume_unique_for_key(Nonce::new(&self.iv, number).0)
    }
}

impl PacketKey for RingKey {
    fn encrypt_in_place(&self, packet: u64, header: &[u8], payload: &mut [u8]) -> Result<Tag, Error> {
        match self.key.seal_in_place_separate_tag(self.nonce(packet), Aad::from(header), payload) {
            Ok(tag) => Ok(tag.as_ref().into()),
            Err(_) => Err(Error::EncryptError),
        }
    }

    fn decrypt_in_place<'a>(
        &self,
        packet: u64,
        header: &[u8],
        payload: &'a mut [u8],
    ) -> Result<&'a [u8], Error> {
        match self.key.open_in_place(self.nonce(packet), Aad::from(header), payload) {
            Ok(plain) => Ok(plain),
            Err(_) => Err(Error::DecryptError),
        }
    }

    fn tag_len(&self) -> usize {
        self.key.algorithm().tag_len()
    }

    fn confidentiality_limit(&self) -> u64 {
        PACKETS_PER_KEY_MAX
    }

    fn integrity_limit(&self) -> u64 {
        FORGERIES_MAX
    }
}

#[cfg(test)]
mod tests {
    use rustls::Side;
    use rustls::quic::Version;

    use super::*;

    /// For each size of AES the same key in ring and in aws-lc.
    fn ring_and_aws_lc_keys() -> impl Iterator<Item = [Box<dyn PacketKey>; 2]> {
        let key = |suite: &'static Tls13CipherSuite| {
            suite
                .quic_suite()
                .expect("it has one")
                .keys(b"connection", Side::Client, Version::V1)
                .local
                .packet
        };
        RING_SUITES.iter().zip(&AES_GCM_SUITES).map(move |(ring, aes)| [ring, aes.aws_lc_suite()].map(key))
    }

    fn encrypt_packet(key: &dyn PacketKey, packet: u64, plain: &[u8]) -> Vec<u8> {
        let mut bytes = plain.to_vec();
        let tag = key.encrypt_in_place(packet, b"header", &mut bytes).expect("it is short enough");
        bytes.extend_from_slice(tag.as_ref());
        bytes
    }

    #[test]
    fn ring_and_aws_lc_produce_the_same_packets() {
        for [ring, aws] in ring_and_aws_lc_keys() {
            for (packet, len) in [(0, 0), (1, 17), (77, 1452), (1 << 40, 6500)] {
                let plain: Vec<u8> = (0..=250).cycle().take(len).collect();
                let mut bytes = encrypt_packet(&*aws, packet, &plain);
                assert_eq!(encrypt_packet(&*ring, packet, &plain), bytes);
                assert_eq!(ring.decrypt_in_place(packet, b"header", &mut bytes), Ok(&plain[..]));
            }
            let limits =
                |key: &dyn PacketKey| (key.tag_len(), key.confidentiality_limit(), key.integrity_limit());
            assert_eq!(limits(&*ring), limits(&*aws));
        }
    }

    #[test]
    fn a_changed_packet_is_rejected() {
        for [ring, _] in ring_and_aws_lc_keys() {
            let bytes = encrypt_packet(&*ring, 7, b"a record");
            assert!(ring.decrypt_in_place(8, b"header", &mut bytes.clone()).is_err());
            assert!(ring.decrypt_in_place(7, b"Header", &mut bytes.clone()).is_err());
            for at in 0..bytes.len() {
                let mut changed = bytes.clone();
                assert!(ring.decrypt_in_place(7, b"header", &mut bytes.clone()[..at]).is_err());
                changed[at] ^= 1;
                assert!(ring.decrypt_in_place(7, b"header", &mut changed).is_err());
            }
        }
    }

    /// The builder panics if any crate of the workspace turns on a second provider.
    #[test]
    #[expect(deprecated, reason = "programs that use the client may still call this builder")]
    fn programs_need_not_name_a_provider() {
        assert!(!rustls::ClientConfig::builder().crypto_provider().cipher_suites.is_empty());
    }
}
