//! A running broker's certificates: those that it presents, and those that it signs for others.

pub mod renewing;
pub mod requests;

use std::sync::Arc;

use arc_swap::ArcSwap;
use quire_base::tasks::blocking;
use quire_engine::controller::Request;
use quire_engine::controller::image::logins::LoginRequest;
use quire_host::clock::SystemClock;
use quire_host::metadata_log::Metadata;
use quire_node::tls::authority::{PublicKey, Subject};
use quire_node::tls::expiry::{CertificateRole, Expiries, Expiry};
use quire_node::tls::live::Tls;
use quire_node::tls::member::BrokerCredentials;
use quire_node::tls::parsed::CertificateInfo;
use quire_node::tls::renewal::Step;
use quire_node::tls::signer::{Authorities, SignError, Signer};
use quire_protocol::{ErrorCode, command};
use quire_shard::error::RequestError;

/// Holds the broker's certificates, and signs new ones with the cluster's certificate authorities.
pub struct Certificates {
    pub tls: Tls,
    /// The broker's current keys and certificates.
    pub member: ArcSwap<BrokerCredentials>,
    pub signer: Arc<Signer>,
    pub metadata: Arc<dyn Metadata>,
    pub clock: SystemClock,
}

pub struct SignedCert {
    pub certificate_pem: String,
    pub certificate: CertificateInfo,
    /// The certificate authorities that the client must trust, as PEM.
    pub authority_pem: String,
}

impl Certificates {
    pub fn authorities(&self) -> Result<Authorities, SignError> {
        Authorities::of(&self.metadata.image())
    }

    pub fn expiries(&self) -> Expiries {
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
    pub fn client_roots_pem(&self, authority_pem: &str) -> String {
        [authority_pem, &self.tls.trust.external.load().issuers_pem].concat()
    }

    pub async fn sign_client(&self, subject: Subject, key: PublicKey) -> Result<SignedCert, SignError> {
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

    pub async fn rotate_authority(&self, step: Step) -> Result<(), RequestError> {
        let (request, done) = match step {
            Step::Begin => {
                let signer = Arc::clone(&self.signer);
                let current = self.authorities().map_err(signing_failure)?.of_brokers;
                let next = blocking(move || signer.create_next_authority(&current))
                    .await
                    .map_err(signing_failure)?;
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

/// Returns the error for the client whose request needed a signature.
pub fn signing_failure(error: SignError) -> RequestError {
    RequestError::new(ErrorCode::NotPossible, error.to_string())
}
