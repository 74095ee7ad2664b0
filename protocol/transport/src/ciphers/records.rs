//! Protects the records of TLS 1.3 over TCP with ring (RFC 8446, 5.2).

use ring::aead::Aad;
use rustls::crypto::cipher::{
    AeadKey, InboundOpaqueMessage, InboundPlainMessage, Iv, MessageDecrypter, MessageEncrypter,
    OutboundOpaqueMessage, OutboundPlainMessage, PrefixedPayload, Tls13AeadAlgorithm,
    UnsupportedOperationError, make_tls13_aad,
};
use rustls::{ConnectionTrafficSecrets, ContentType, Error, ProtocolVersion};

use super::{RingGcm, RingKey};

impl Tls13AeadAlgorithm for RingGcm {
    fn encrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageEncrypter> {
        Box::new(self.build_key(&key, iv))
    }

    fn decrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageDecrypter> {
        Box::new(self.build_key(&key, iv))
    }

    fn key_len(&self) -> usize {
        self.aead.key_len()
    }

    fn extract_keys(
        &self,
        key: AeadKey,
        iv: Iv,
    ) -> Result<ConnectionTrafficSecrets, UnsupportedOperationError> {
        self.aws_lc_suite().aead_alg.extract_keys(key, iv)
    }
}

impl MessageEncrypter for RingKey {
    fn encrypt(
        &mut self,
        plain: OutboundPlainMessage<'_>,
        sequence: u64,
    ) -> Result<OutboundOpaqueMessage, Error> {
        let len = self.encrypted_payload_len(plain.payload.len());
        let mut record = PrefixedPayload::with_capacity(len);
        record.extend_from_chunks(&plain.payload);
        record.extend_from_slice(&[plain.typ.into()]);
        let header = Aad::from(make_tls13_aad(len));
        let tag = self.key.seal_in_place_separate_tag(self.nonce(sequence), header, record.as_mut());
        record.extend_from_slice(tag.map_err(|_| Error::EncryptError)?.as_ref());
        // TLS 1.3 encrypts the real content type, and labels every record as application data of TLS 1.2.
        Ok(OutboundOpaqueMessage::new(ContentType::ApplicationData, ProtocolVersion::TLSv1_2, record))
    }

    /// The content, one byte for its type, and the tag.
    fn encrypted_payload_len(&self, content_len: usize) -> usize {
        content_len + 1 + self.key.algorithm().tag_len()
    }
}

impl MessageDecrypter for RingKey {
    fn decrypt<'a>(
        &mut self,
        mut record: InboundOpaqueMessage<'a>,
        sequence: u64,
    ) -> Result<InboundPlainMessage<'a>, Error> {
        let header = Aad::from(make_tls13_aad(record.payload.len()));
        let opened = self.key.open_in_place(self.nonce(sequence), header, &mut record.payload);
        let len = opened.map_err(|_| Error::DecryptError)?.len();
        record.payload.truncate(len);
        record.into_tls13_unpadded_message()
    }
}

#[cfg(test)]
mod tests {
    use rustls::crypto::cipher::OutboundChunks;

    use super::super::{AES_GCM_SUITES, RING_SUITES};
    use super::*;

    const HEADER_LEN: usize = 5;

    /// rustls creates keys of 32 bytes only, so these tests use AES-256. The tests of the transports use AES-128.
    fn ring_and_aws_lc() -> [&'static dyn Tls13AeadAlgorithm; 2] {
        [RING_SUITES[1].aead_alg, AES_GCM_SUITES[1].aws_lc_suite().aead_alg]
    }

    fn encrypt(algorithm: &dyn Tls13AeadAlgorithm, sequence: u64, content: &[u8]) -> Vec<u8> {
        let payload = OutboundChunks::from(content);
        let plain =
            OutboundPlainMessage { typ: ContentType::Handshake, version: ProtocolVersion::TLSv1_3, payload };
        let mut encrypter = algorithm.encrypter([7; 32].into(), [9; 12].into());
        encrypter.encrypt(plain, sequence).expect("it is short enough").encode()
    }

    fn decrypt_with_ring(sequence: u64, payload: &[u8]) -> Result<(ContentType, Vec<u8>), Error> {
        let mut payload = payload.to_vec();
        let record =
            InboundOpaqueMessage::new(ContentType::ApplicationData, ProtocolVersion::TLSv1_2, &mut payload);
        let plain =
            ring_and_aws_lc()[0].decrypter([7; 32].into(), [9; 12].into()).decrypt(record, sequence)?;
        Ok((plain.typ, plain.payload.to_vec()))
    }

    #[test]
    fn ring_and_aws_lc_produce_the_same_records() {
        for (sequence, len) in [(0, 0), (1, 17), (1 << 40, 16_384)] {
            let content: Vec<u8> = (0..=250).cycle().take(len).collect();
            let [ring, aws] = ring_and_aws_lc().map(|algorithm| encrypt(algorithm, sequence, &content));
            assert_eq!(ring, aws);
            assert_eq!(
                decrypt_with_ring(sequence, &aws[HEADER_LEN..]),
                Ok((ContentType::Handshake, content))
            );
        }
    }

    #[test]
    fn a_changed_shortened_or_reordered_record_is_rejected() {
        let payload = encrypt(ring_and_aws_lc()[0], 7, b"a record").split_off(HEADER_LEN);
        assert_eq!(decrypt_with_ring(8, &payload), Err(Error::DecryptError));
        for at in 0..payload.len() {
            assert_eq!(decrypt_with_ring(7, &payload[..at]), Err(Error::DecryptError));
            let mut changed = payload.clone();
            changed[at] ^= 1;
            assert_eq!(decrypt_with_ring(7, &changed), Err(Error::DecryptError));
        }
    }
}
