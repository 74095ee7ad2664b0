//! The certificate that a running broker presents, and those that it trusts.

use std::sync::Arc;

use super::clients::BrokerCertificate;
use super::issuers::TlsError;
use super::member::BrokerCredentials;
use super::peers::RevokedSerials;
use super::trust::Trust;

/// The TLS state that all of a broker's handshakes share. Each part can be replaced while the broker runs.
#[derive(Debug, Clone)]
pub struct Tls {
    pub certificate: Arc<BrokerCertificate>,
    pub trust: Arc<Trust>,
    pub revoked: Arc<RevokedSerials>,
}

impl Tls {
    pub fn new(member: &BrokerCredentials) -> Result<Tls, TlsError> {
        Ok(Tls {
            certificate: Arc::new(BrokerCertificate::new(&member.broker, &member.authority_pem)?),
            trust: Arc::new(Trust::new(&member.authority_pem)?),
            revoked: Arc::default(),
        })
    }
}
