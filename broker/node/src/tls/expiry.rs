//! When the certificates that a broker depends on expire, and when their renewal is overdue.

use quire_protocol::{Timestamp, limits};
use rustls_pki_types::CertificateDer;

use super::parsed::CertificateInfo;

/// A certificate is overdue in the last tenth of its lifetime, because tools that renew certificates act before that.
const OVERDUE_LIFETIME_DIVISOR: i64 = 10;

/// The purpose of a certificate at a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificateRole {
    /// The broker's certificate from the cluster's authority, or the first certificate in `tls.certificate`.
    Broker,
    /// A further certificate of the chain in `tls.certificate`.
    Issuer,
    /// A certificate in `tls.client_authorities`.
    ClientAuthority,
    /// The cluster's certificate authority.
    Authority,
}

#[derive(Debug, Clone)]
pub struct Expiry {
    pub role: CertificateRole,
    pub subject: String,
    pub expires_at: Timestamp,
    /// When warnings start.
    pub overdue_at: Timestamp,
}

/// The expiries of all certificates of a broker.
#[derive(Debug)]
pub struct Expiries(pub Vec<Expiry>);

impl CertificateRole {
    pub const ALL: [CertificateRole; 4] =
        [Self::Broker, Self::Issuer, Self::ClientAuthority, Self::Authority];

    /// The value of the metrics' label `certificate`.
    pub fn label(self) -> &'static str {
        match self {
            CertificateRole::Broker => "broker",
            CertificateRole::Issuer => "issuer",
            CertificateRole::ClientAuthority => "client_authority",
            CertificateRole::Authority => "authority",
        }
    }
}

impl Expiry {
    pub fn new(role: CertificateRole, certificate: &CertificateInfo) -> Expiry {
        let CertificateInfo { valid_from, expires_at, .. } = *certificate;
        let share_ms = (expires_at.0 - valid_from.0).max(0) / OVERDUE_LIFETIME_DIVISOR;
        let warning_ms = share_ms.min(limits::CERTIFICATE_WARNING_TIME.as_millis() as i64);
        let subject = certificate.subject.replace(char::is_control, "?");
        Expiry { role, subject, expires_at, overdue_at: Timestamp(expires_at.0 - warning_ms) }
    }

    /// Omits an authority's certificate if the file also has a renewed one, with the same name and key.
    pub(super) fn of_authorities(role: CertificateRole, file: &[CertificateDer<'_>]) -> Vec<Expiry> {
        let all = Vec::from_iter(file.iter().filter_map(|der| CertificateInfo::from_der(der)));
        let is_renewed = |old: &CertificateInfo| {
            all.iter().any(|new| {
                new.expires_at > old.expires_at
                    && new.subject == old.subject
                    && new.public_key == old.public_key
            })
        };
        all.iter()
            .filter(|certificate| !is_renewed(certificate))
            .map(|certificate| Expiry::new(role, certificate))
            .collect()
    }
}

impl Expiries {
    /// Returns when the first certificate with this role expires.
    pub fn expires_at(&self, role: CertificateRole) -> Option<Timestamp> {
        self.with_role(role).map(|expiry| expiry.expires_at).min()
    }

    /// Returns when the first certificate with this role becomes overdue.
    pub fn overdue_at(&self, role: CertificateRole) -> Option<Timestamp> {
        self.with_role(role).map(|expiry| expiry.overdue_at).min()
    }

    /// Returns the overdue certificate with this role that expires first.
    pub fn find_overdue(&self, role: CertificateRole, now: Timestamp) -> Option<&Expiry> {
        self.with_role(role).filter(|expiry| expiry.overdue_at <= now).min_by_key(|expiry| expiry.expires_at)
    }

    fn with_role(&self, role: CertificateRole) -> impl Iterator<Item = &Expiry> {
        self.0.iter().filter(move |expiry| expiry.role == role)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    const DAY_SECONDS: u64 = 24 * 3600;

    /// Returns a certificate that is valid from 1970 on.
    fn certify(key: &KeyPair, days: u64) -> CertificateDer<'static> {
        let mut params = CertificateParams::default();
        params.not_before = SystemTime::UNIX_EPOCH.into();
        params.not_after = (SystemTime::UNIX_EPOCH + Duration::from_secs(days * DAY_SECONDS)).into();
        params.self_signed(key).expect("it can be signed").into()
    }

    fn first_overdue_day(file: &[CertificateDer<'_>]) -> Option<u64> {
        let expiries = Expiries(Expiry::of_authorities(CertificateRole::Issuer, file));
        (0..4000).find(|day| {
            expiries
                .find_overdue(CertificateRole::Issuer, Timestamp((day * DAY_SECONDS * 1000) as i64))
                .is_some()
        })
    }

    #[test]
    fn a_certificate_is_overdue_in_the_last_tenth_of_its_lifetime_and_for_at_most_thirty_days() {
        let key = KeyPair::generate().expect("a key");
        let overdue_days = [30, 90, 365, 3650].map(|days| first_overdue_day(&[certify(&key, days)]));
        assert_eq!(overdue_days, [27, 81, 335, 3620].map(Some));
    }

    #[test]
    fn every_authority_of_a_file_counts_unless_it_was_renewed() {
        let [key, other_key] = [(); 2].map(|()| KeyPair::generate().expect("a key"));
        assert_eq!(first_overdue_day(&[certify(&other_key, 90), certify(&key, 30)]), Some(27));
        assert_eq!(first_overdue_day(&[certify(&key, 90), certify(&key, 30)]), Some(81));
    }
}
