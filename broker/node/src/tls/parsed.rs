//! Parses the fields of a certificate. Does not check its signature.

use std::net::IpAddr;
use std::time::Duration;

use quire_engine::controller::image::logins::Series;
use quire_protocol::Timestamp;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::subjects::{common_name_of, format_subject};

/// A serial number of this length ends in the user's [`Series`], by which certificates are revoked.
pub(super) const SERIAL_WITH_SERIES_LEN: usize = 20;

/// The fields of a certificate that brokers use.
#[derive(Debug, Clone)]
pub struct CertificateInfo {
    /// In the form of RFC 2253.
    pub subject: String,
    /// The most specific one.
    pub(crate) common_name: Option<String>,
    /// The common name of the issuing authority.
    pub issuer: String,
    /// Host names and addresses.
    pub hosts: Vec<String>,
    pub(crate) email: Option<String>,
    pub uri: Option<String>,
    pub serial: Vec<u8>,
    pub public_key: Vec<u8>,
    pub(crate) valid_from: Timestamp,
    pub expires_at: Timestamp,
}

impl CertificateInfo {
    pub(crate) fn from_der(certificate: &[u8]) -> Option<CertificateInfo> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let extension = parsed.subject_alternative_name().ok()?;
        let names = extension.map_or(&[][..], |extension| &extension.value.general_names);
        let subject = format_subject(parsed.subject());
        Some(CertificateInfo {
            common_name: common_name_of(&subject),
            subject,
            issuer: common_name_of(&format_subject(parsed.issuer())).unwrap_or_default(),
            hosts: names.iter().filter_map(alt_name_host).collect(),
            email: names.iter().find_map(|name| match name {
                GeneralName::RFC822Name(email) => Some((*email).to_owned()),
                _ => None,
            }),
            uri: names.iter().find_map(|name| match name {
                GeneralName::URI(uri) => Some((*uri).to_owned()),
                _ => None,
            }),
            serial: parsed.raw_serial().to_vec(),
            public_key: parsed.public_key().subject_public_key.data.to_vec(),
            valid_from: Timestamp(parsed.validity().not_before.timestamp() * 1000),
            expires_at: Timestamp(parsed.validity().not_after.timestamp() * 1000),
        })
    }

    /// Parses the first certificate in the text.
    pub fn from_pem(pem: &str) -> Option<CertificateInfo> {
        CertificateInfo::from_der(&CertificateDer::from_pem_slice(pem.as_bytes()).ok()?)
    }

    /// Returns the series in the serial number. Only certificates of the cluster's authority have one.
    pub fn series(&self) -> Series {
        let end = self.serial.last_chunk().filter(|_| self.serial.len() == SERIAL_WITH_SERIES_LEN);
        end.map(|end| Series(u64::from_be_bytes(*end))).unwrap_or_default()
    }

    /// Returns whether the certificate expires within `time` of `now`, or has already expired.
    pub fn expires_within(&self, time: Duration, now: Timestamp) -> bool {
        self.expires_at.0.saturating_sub(now.0) < time.as_millis() as i64
    }
}

fn alt_name_host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => match <[u8; 4]>::try_from(*bytes) {
            Ok(v4) => Some(IpAddr::from(v4).to_string()),
            Err(_) => <[u8; 16]>::try_from(*bytes).ok().map(|v6| IpAddr::from(v6).to_string()),
        },
        _ => None,
    }
}
