//! TLS for connections to outside services, such as a trace collector, whose certificates are not from the cluster's authority.
//! This module also reads the PEM files that a user names. No error quotes such a file, because any of them may hold a key.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quire_protocol::pem::{self, PemError};
use quire_protocol::{limits, text};
pub use rustls::ClientConfig;
use rustls::client::WantsClientCert;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::{ConfigBuilder, RootCertStore};
pub use rustls_pki_types::CertificateDer;
use rustls_pki_types::PrivateKeyDer;

use crate::whole_file;

const CONVERSIONS: &str = "convert DER with 'openssl x509 -inform DER -in FILE' (a key with 'openssl pkey -in FILE'), \
    PKCS #12 (PFX) with 'openssl pkcs12 -in FILE -nodes', PKCS #7 with 'openssl pkcs7 -print_certs -in FILE', \
    and a Java key store first to PKCS #12 with 'keytool -importkeystore -srckeystore FILE -destkeystore NEW.p12'";

/// Trusts the authorities in a file, or else the system's. `option` is the setting for that file.
/// `identity` names the files of a certificate and its key. Blocking.
pub fn client_config(
    authority: Option<&str>,
    option: &str,
    identity: Option<(String, String)>,
) -> Result<Arc<ClientConfig>, String> {
    let certificates = |path: &str| {
        read_certificates(Path::new(path)).map_err(|error| format!("cannot use {path}: {error}"))
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match authority {
        Some(path) => certificates(path)?,
        None => system_roots(),
    });
    if roots.is_empty() {
        return Err(match authority {
            Some(path) => format!("{path} holds no usable certificate"),
            None => format!("this system has no trusted authorities: set {option}"),
        });
    }
    let builder = trusting(roots);
    let Some((certificate, key)) = identity else { return Ok(Arc::new(builder.with_no_client_auth())) };
    let secret = read_key(Path::new(&key)).map_err(|error| format!("cannot use {key}: {error}"))?;
    let config = builder.with_client_auth_cert(certificates(&certificate)?, secret);
    config.map(Arc::new).map_err(|error| format!("cannot use {certificate} with {key}: {error}"))
}

/// Like [`client_config`], for certificates and a key that are in memory. Blocking.
pub fn client_config_from(
    authorities: Option<Vec<CertificateDer<'static>>>,
    identity: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
) -> Result<Arc<ClientConfig>, rustls::Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities.unwrap_or_else(system_roots));
    match identity {
        Some((chain, key)) => trusting(roots).with_client_auth_cert(chain, key).map(Arc::new),
        None => Ok(Arc::new(trusting(roots).with_no_client_auth())),
    }
}

pub(crate) fn trusting(roots: RootCertStore) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("there are suites for both versions")
        .with_root_certificates(roots)
}

/// Loads the roots in `SSL_CERT_FILE` or the system's bundle, or else those of the platform's store. Blocking.
///
/// Other files in the bundle's directory are not trusted, because servers keep their own certificates there.
pub fn system_roots() -> Vec<CertificateDer<'static>> {
    match openssl_probe::probe().cert_file {
        Some(bundle) => rustls_native_certs::load_certs_from_paths(Some(&bundle), None).certs,
        None => rustls_native_certs::load_native_certs().certs,
    }
}

/// Returns the crypto provider for TLS over TCP with other products, which includes the suites of TLS 1.2.
pub fn provider() -> Arc<CryptoProvider> {
    let mut provider = quire_transport::provider();
    provider
        .cipher_suites
        .extend(aws_lc_rs::DEFAULT_CIPHER_SUITES.iter().filter(|suite| suite.tls13().is_none()));
    Arc::new(provider)
}

/// Reads at least one certificate from a PEM file. Blocking.
pub fn read_certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    read_pem(path, pem::parse_certificates)
}

/// Reads the first private key from a PEM file. Blocking.
pub fn read_key(path: &Path) -> io::Result<PrivateKeyDer<'static>> {
    read_pem(path, pem::parse_key)
}

fn read_pem<T>(path: &Path, parse: fn(&str) -> Result<T, PemError>) -> io::Result<T> {
    parse(&text::decode_lossy(&whole_file::read(path, limits::PEM_FILE_BYTES_MAX)?)).map_err(|error| {
        let why = match error {
            PemError::NoCertificate | PemError::NoKey => format!("it {error}; {CONVERSIONS}"),
            _ => format!("it {error}"),
        };
        io::Error::new(io::ErrorKind::InvalidData, why)
    })
}
