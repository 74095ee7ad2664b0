//! A running broker's certificates: those that it presents, trusts, and signs for others.

use std::sync::Arc;

use arc_swap::ArcSwap;
use quire_base::tasks::blocking;
use quire_engine::controller::Request;
use quire_engine::controller::image::logins::LoginRequest;
use quire_host::clock::SystemClock;
use quire_host::metadata_log::Metadata;
use quire_protocol::{ErrorCode, command};
use quire_shard::error::RequestError;

use super::authority::{PublicKey, Subject};
use super::clients::BrokerCertificate;
use super::expiry::{CertificateRole, Expiries, Expiry};
use super::issuers::TlsError;
use super::member::BrokerCredentials;
use super::parsed::CertificateInfo;
use super::peers::RevokedSerials;
use super::renewal::Step;
use super::signer::{Authorities, SignError, Signer};
use super::trust::Trust;

/// The TLS state that all of a broker's handshakes share. Each part can be replaced while the broker runs.
#[derive(Debug, Clone)]
pub(crate) struct Tls {
    pub(crate) certificate: Arc<BrokerCertificate>,
    pub(crate) trust: Arc<Trust>,
    pub(crate) revoked: Arc<RevokedSerials>,
}

/// Holds the broker's certificates, and signs new ones with the cluster's certificate authorities.
pub(crate) struct Certificates {
    pub(crate) tls: Tls,
    /// The broker's current keys and certificates.
    pub(crate) member: ArcSwap<BrokerCredentials>,
    pub(crate) signer: Arc<Signer>,
    pub(crate) metadata: Arc<dyn Metadata>,
    pub(crate) clock: SystemClock,
}

pub(crate) struct SignedCert {
    pub(crate) certificate_pem: String,
    pub(crate) certificate: CertificateInfo,
    /// The certificate authorities that the client must trust, as PEM.
    pub(crate) authority_pem: String,
}

impl Tls {
    pub(crate) fn new(member: &BrokerCredentials) -> Result<Tls, TlsError> {
        Ok(Tls {
            certificate: Arc::new(BrokerCertificate::new(&member.broker, &member.authority_pem)?),
            trust: Arc::new(Trust::new(&member.authority_pem)?),
            revoked: Arc::default(),
        })
    }
}

impl Certificates {
    pub(crate) fn authorities(&self) -> Result<Authorities, SignError> {
        Authorities::of(&self.metadata.image())
    }

    pub(crate) fn expiries(&self) -> Expiries {
        let member = self.member.load();
        let mut expiries = self.tls.trust.external.load().expiries.clone();
        for (role, pem) in [
            (CertificateRole::Broker, &member.broker.certificate_pem),
            (CertificateRole::Authority, &member.authority_pem),
        ] {
            expiries
                .extend(CertificateInfo::from_pem(pem).map(|certificate| Expiry::new(role, &certificate)));
        }
        Expiries(expiries)
    }

    /// Returns the roots for clients: the cluster's authorities, and the issuers of an external certificate.
    pub(crate) fn client_roots_pem(&self, authority_pem: &str) -> String {
        [authority_pem, &self.tls.trust.external.load().issuers_pem].concat()
    }

    pub(crate) async fn sign_client(
        &self,
        subject: Subject,
        key: PublicKey,
    ) -> Result<SignedCert, SignError> {
        let signer = Arc::clone(&self.signer);
        let authorities = self.authorities()?;
        let authority_pem = self.client_roots_pem(&authorities.broker_issuers_pem);
        let certificate_pem = blocking(move || signer.sign(&authorities.of_clients, &subject, &key)).await?;
        let certificate =
            CertificateInfo::from_pem(&certificate_pem).expect("the authority returns a valid certificate");
        Ok(SignedCert { certificate_pem, certificate, authority_pem })
    }

    pub(crate) async fn sign_broker(&self, subject: Subject, key: PublicKey) -> Result<String, SignError> {
        let signer = Arc::clone(&self.signer);
        let authorities = self.authorities()?;
        blocking(move || signer.sign(&authorities.of_brokers, &subject, &key)).await
    }

    async fn propose_login_change(&self, request: LoginRequest) -> Result<(), RequestError> {
        self.metadata.propose(Request::Login(request)).await?;
        Ok(())
    }

    pub(crate) async fn rotate_authority(&self, step: Step) -> Result<(), RequestError> {
        let (request, done) = match step {
            Step::Begin => {
                let signer = Arc::clone(&self.signer);
                let current = self.authorities()?.of_brokers;
                let next = blocking(move || signer.create_next_authority(&current)).await?;
                (
                    LoginRequest::BeginRotation(next),
                    format!(
                        "clients that do not renew their certificates must trust '{}' before it finishes",
                        command!("cluster authority show --pem")
                    ),
                )
            }
            Step::Switch => {
                (LoginRequest::SwitchAuthority, "clients of the old authority are refused".to_owned())
            }
            Step::End => (LoginRequest::EndRotation, "the old authority is forgotten".to_owned()),
        };
        self.propose_login_change(request).await?;
        tracing::warn!("rotating the certificate authority: {done}");
        Ok(())
    }
}

impl From<SignError> for RequestError {
    fn from(error: SignError) -> RequestError {
        RequestError::new(ErrorCode::NotPossible, error.to_string())
    }
}
