//! The cluster's certificate authority: its key, its certificate, and signing.

use std::time::{Duration, SystemTime};

use quire_base::hex::hex;
use quire_base::random::random;
use quire_engine::controller::image::logins::Series;
use quire_protocol::{AUTHORITY_NAME, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SerialNumber, SignatureAlgorithm,
};

use super::parsed::{CertificateInfo, SERIAL_WITH_SERIES_LEN};

pub(crate) const AUTHORITY_LIFETIME: Duration = Duration::from_secs(3650 * 24 * 3600);
pub const LEAF_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);
/// How long after its expiry a client certificate can still be exchanged for a new one.
pub(crate) const RENEWAL_GRACE: Duration = LEAF_LIFETIME;
/// How far certificates are backdated, for peers whose clock is behind.
const BACKDATE_MARGIN: Duration = Duration::from_secs(24 * 3600);
/// A clock that shows an earlier time than 2026-01-01 is wrong.
const PLAUSIBLE_TIME_MIN: Duration = Duration::from_secs(1_767_225_600);

/// A certificate authority with its private key.
pub struct Authority {
    pub pem: String,
    pub name: String,
    issuer: Issuer<'static, KeyPair>,
}

/// The subject of a certificate, and its permitted key usages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    /// The common name.
    pub principal: String,
    /// Host names and addresses.
    pub names: Vec<String>,
    pub usages: Vec<ExtendedKeyUsagePurpose>,
    pub series: Series,
}

/// The certificate and key do not form a usable authority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UnusableAuthority(pub &'static str);

/// A public key to be certified: a point of P-256, uncompressed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublicKey([u8; PublicKey::LEN]);

impl PublicKey {
    pub const LEN: usize = 65;
    /// The first byte of an uncompressed point.
    const UNCOMPRESSED_TAG: u8 = 4;

    pub fn from_bytes(bytes: &[u8]) -> Option<PublicKey> {
        let point = <[u8; PublicKey::LEN]>::try_from(bytes).ok()?;
        (point[0] == PublicKey::UNCOMPRESSED_TAG).then_some(PublicKey(point))
    }

    /// Returns the public half of a key from [`new_key`].
    pub fn of(key: &KeyPair) -> PublicKey {
        PublicKey::from_bytes(key.der_bytes()).expect("keys are made on P-256")
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

/// Generates a P-256 key.
pub fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

impl Authority {
    pub fn create() -> Result<Authority, rcgen::Error> {
        let name = format!("{AUTHORITY_NAME} {}", hex(&random::<4>()));
        let key = new_key()?;
        let params = authority_params(&name);
        let pem = params.self_signed(&key)?.pem();
        Ok(Authority { pem, name, issuer: Issuer::new(params, key) })
    }

    /// An expired authority still signs, so that a cluster that was down for years can start and replace it.
    pub fn from_pem(pem: String, key_pem: &str) -> Result<Authority, UnusableAuthority> {
        let key = KeyPair::from_pem(key_pem).map_err(|_| UnusableAuthority("has a damaged key"))?;
        let parsed = CertificateInfo::from_pem(&pem).ok_or(UnusableAuthority("is damaged"))?;
        if parsed.public_key != key.der_bytes() {
            return Err(UnusableAuthority("does not belong to the key beside it"));
        }
        let name = parsed.common_name.ok_or(UnusableAuthority("has no name"))?;
        Ok(Authority { issuer: Issuer::new(authority_params(&name), key), pem, name })
    }

    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Signs a certificate for `key`, and returns it as PEM.
    pub fn sign(&self, subject: &Subject, key: &impl PublicKeyData) -> Result<String, rcgen::Error> {
        Ok(subject.params()?.signed_by(key, &self.issuer)?.pem())
    }
}

impl Subject {
    pub fn client(principal: &str, series: Series) -> Subject {
        Subject {
            principal: principal.to_owned(),
            names: Vec::new(),
            usages: vec![ExtendedKeyUsagePurpose::ClientAuth],
            series,
        }
    }

    fn params(&self) -> Result<CertificateParams, rcgen::Error> {
        let mut params = CertificateParams::new(self.names.clone())?;
        params.distinguished_name.remove(DnType::CommonName);
        params.distinguished_name.push(DnType::CommonName, self.principal.as_str());
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = self.usages.clone();
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(serial_number(self.series));
        set_validity(&mut params, LEAF_LIFETIME);
        Ok(params)
    }

    /// Returns why this subject's certificate must be reissued, or `None` if it is still good.
    pub(crate) fn reissue_reason(
        &self,
        certificate_pem: &str,
        key_pem: &str,
        authority: &str,
    ) -> Option<&'static str> {
        let Ok(key) = KeyPair::from_pem(key_pem) else { return Some("its key is damaged") };
        let Some(mut parsed) = CertificateInfo::from_pem(certificate_pem) else {
            return Some("it is damaged");
        };
        let mut wanted = self.names.clone();
        wanted.sort();
        parsed.hosts.sort();
        let now = now();
        let faults = [
            (parsed.public_key != key.der_bytes(), "it does not belong to its key"),
            (parsed.issuer != authority, "another authority signed it"),
            (parsed.common_name.as_ref() != Some(&self.principal), "it names another principal"),
            (parsed.series() != self.series, "it is revoked"),
            (parsed.valid_from > now, "it is not valid yet: the clock was ahead when it was made"),
            (parsed.expires_within(LEAF_LIFETIME / 2, now), "it is past half of its life"),
            (parsed.hosts != wanted, "the configured names changed"),
        ];
        faults.into_iter().find_map(|(is_so, why)| is_so.then_some(why))
    }
}

/// Returns the raw wall clock, which TLS checks certificates against.
pub fn now() -> Timestamp {
    Timestamp(SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as i64))
}

/// Serials are random, so restored or same-named authorities never repeat one. A user's ends in its series.
fn serial_number(series: Series) -> SerialNumber {
    let mut serial = random::<16>().to_vec();
    // Keep the number positive and its first byte significant.
    serial[0] = serial[0] & 0x3f | 0x40;
    if series != Series::default() {
        serial.truncate(SERIAL_WITH_SERIES_LEN - size_of::<Series>());
        serial.extend(series.0.to_be_bytes());
    }
    SerialNumber::from_slice(&serial)
}

fn authority_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.remove(DnType::CommonName);
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set_validity(&mut params, AUTHORITY_LIFETIME);
    params
}

/// Sets a validity that covers both the clock's time and the true time, because the clock may be wrong: a
/// machine without a battery starts in 1970, and a clock that is ahead is later set back.
fn set_validity(params: &mut CertificateParams, life: Duration) {
    let now = SystemTime::now();
    let earliest = SystemTime::UNIX_EPOCH + PLAUSIBLE_TIME_MIN;
    params.not_before = (now.min(earliest) - BACKDATE_MARGIN).into();
    params.not_after = (now.max(earliest) + life).into();
}
