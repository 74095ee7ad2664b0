//! TLS for connections to outside services, such as a trace collector, whose certificates are not from the cluster's authority.

use std::path::Path;
use std::sync::Arc;

use quire_protocol::limits;
pub use rustls::ClientConfig;
use rustls::RootCertStore;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

/// Trusts the authorities in a file, or else the system's. `option` is the setting for that file.
/// `identity` names the files of a certificate and its key. Blocking.
pub fn client_config(
    authority: Option<&str>,
    option: &str,
    identity: Option<(String, String)>,
) -> Result<Arc<ClientConfig>, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match authority {
        Some(path) => read_certificates(path)?,
        None => system_roots(),
    });
    if roots.is_empty() {
        return Err(match authority {
            Some(path) => format!("{path} holds no certificate"),
            None => format!("this system has no trusted authorities: set {option}"),
        });
    }
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("there are suites for both versions")
        .with_root_certificates(roots);
    let Some((certificate, key)) = identity else { return Ok(Arc::new(builder.with_no_client_auth())) };
    let secret = PrivateKeyDer::from_pem_slice(&read(&key)?).map_err(|_| not_pem_error(&key))?;
    let config = builder.with_client_auth_cert(read_certificates(&certificate)?, secret);
    config.map(Arc::new).map_err(|error| format!("cannot use {certificate} with {key}: {error}"))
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

fn read_certificates(path: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    CertificateDer::pem_slice_iter(&read(path)?).collect::<Result<_, _>>().map_err(|_| not_pem_error(path))
}

fn read(path: &str) -> Result<Vec<u8>, String> {
    crate::whole_file::read(Path::new(path), limits::PEM_FILE_BYTES_MAX)
        // The parser would skip a first section behind a byte-order mark.
        .map(|bytes| bytes.strip_prefix("\u{feff}".as_bytes()).map(<[u8]>::to_vec).unwrap_or(bytes))
        .map_err(|error| format!("cannot read {path}: {error}"))
}

/// Returns an error text that quotes nothing from the file, because the file may hold a key.
fn not_pem_error(path: &str) -> String {
    format!("{path} is not the expected PEM file")
}
