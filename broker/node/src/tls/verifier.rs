//! A certificate verifier for rustls that delegates to a closure, so that each handshake uses the current trust.

use std::fmt;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::issuers::provider;
use super::refusals::{RefusalSlot, RefusedCertificate};

/// The certificates that the other side presents in a handshake.
pub struct PresentedChain<'a> {
    pub leaf: &'a CertificateDer<'a>,
    pub intermediates: &'a [CertificateDer<'a>],
    /// The name that was connected to; `None` if the other side is the client.
    pub server_name: Option<&'a ServerName<'a>>,
    pub now: UnixTime,
}

impl PresentedChain<'_> {
    /// Verifies that a server's chain leads to one of `roots`. Does not check its names.
    pub fn verify_server(&self, roots: &RootCertStore) -> Result<(), Error> {
        let leaf = ParsedCertificate::try_from(self.leaf)?;
        let algorithms = provider().signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&leaf, roots, self.intermediates, self.now, algorithms)
    }
}

type ChainCheck = dyn Fn(PresentedChain<'_>) -> Result<(), Error> + Send + Sync;

/// Verifies a server or a client. The closure checks the chain; rustls checks the handshake's signature.
pub struct Verifier {
    algorithms: WebPkiSupportedAlgorithms,
    is_mandatory: bool,
    check: Box<ChainCheck>,
    /// Set if the verifier serves one client's connection.
    refusal: Option<RefusalSlot>,
    authority_names: Vec<DistinguishedName>,
}

impl Verifier {
    /// `is_mandatory` rejects clients without a certificate. Servers always present one.
    pub fn new(
        is_mandatory: bool,
        check: impl Fn(PresentedChain<'_>) -> Result<(), Error> + Send + Sync + 'static,
    ) -> Arc<Verifier> {
        Verifier::of_clients(is_mandatory, None, Vec::new(), check)
    }

    /// Like [`Verifier::new`], but explains the refusal of a client's certificate in `refusal`, and lists `authority_names` in the
    /// request for a certificate. Without names, a client sends any certificate that it has.
    pub fn of_clients(
        is_mandatory: bool,
        refusal: Option<RefusalSlot>,
        authority_names: Vec<DistinguishedName>,
        check: impl Fn(PresentedChain<'_>) -> Result<(), Error> + Send + Sync + 'static,
    ) -> Arc<Verifier> {
        let algorithms = provider().signature_verification_algorithms;
        Arc::new(Verifier { algorithms, is_mandatory, check: Box::new(check), refusal, authority_names })
    }

    fn note_refusal(&self, leaf: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>], error: &Error) {
        if let Some(slot) = &self.refusal {
            slot.get_or_init(|| RefusedCertificate::new(leaf, intermediates, error));
        }
    }
}

/// The methods that both of rustls's verifier traits require.
macro_rules! signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(message, cert, dss, &self.algorithms)
                .inspect_err(|error| self.note_refusal(cert, &[], error))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, cert, dss, &self.algorithms)
                .inspect_err(|error| self.note_refusal(cert, &[], error))
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

impl ClientCertVerifier for Verifier {
    signature_methods!();

    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.authority_names
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        (self.check)(PresentedChain { leaf, intermediates, server_name: None, now })
            .inspect_err(|error| self.note_refusal(leaf, intermediates, error))?;
        Ok(ClientCertVerified::assertion())
    }
}

impl ServerCertVerifier for Verifier {
    signature_methods!();

    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        (self.check)(PresentedChain { leaf, intermediates, server_name: Some(server_name), now })?;
        Ok(ServerCertVerified::assertion())
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}
