//! The console's certificate. Each connection reads the files again, so a renewal needs no restart.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use quire_base::tls::{read_certificates, read_key};
use quire_command::failure::{Failure, describe_io};
use quire_protocol::sync::lock;
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::log;

/// A certificate with its issuers, and its key.
type Identity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// The PEM files with which a console serves HTTPS.
#[derive(Debug, Clone)]
pub struct TlsFiles {
    /// The certificate, followed by its issuers.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
}

pub struct Certificate {
    files: TlsFiles,
    loaded: Mutex<Loaded>,
}

struct Loaded {
    /// The result of the last read, which may be newer than `config`.
    identity: Result<Identity, Failure>,
    config: Arc<ServerConfig>,
}

impl Certificate {
    pub fn load(files: TlsFiles) -> Result<Arc<Certificate>, Failure> {
        let identity = files.read()?;
        let loaded = Loaded { config: files.build_config(&identity)?, identity: Ok(identity) };
        Ok(Arc::new(Certificate { files, loaded: Mutex::new(loaded) }))
    }

    /// Returns the newest usable certificate, blocking on file I/O. During a renewal the two files may not match.
    pub fn reload(&self) -> Arc<ServerConfig> {
        let mut loaded = lock(&self.loaded);
        let identity = self.files.read();
        if identity != loaded.identity {
            let config = identity.as_ref().map_err(Failure::clone).and_then(|it| self.files.build_config(it));
            loaded.identity = identity;
            match config {
                Ok(config) => {
                    loaded.config = config;
                    log("the console loaded a new certificate");
                }
                Err(failure) => log(&format!("the console keeps its certificate: {failure}")),
            }
        }
        loaded.config.clone()
    }
}

impl TlsFiles {
    fn read(&self) -> Result<Identity, Failure> {
        Ok((read_pem(&self.certificate, read_certificates)?, read_pem(&self.key, read_key)?))
    }

    fn build_config(&self, (chain, key): &Identity) -> Result<Arc<ServerConfig>, Failure> {
        let config =
            ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
                .with_safe_default_protocol_versions()
                .and_then(|builder| {
                    builder.with_no_client_auth().with_single_cert(chain.clone(), key.clone_key())
                });
        config.map(Arc::new).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => unusable(
                &self.key,
                &format!("it is not the key of the first certificate in {}", self.certificate.display()),
            ),
            rustls::Error::InvalidCertificate(error) => unusable(&self.certificate, &error.to_string()),
            error => unusable(&self.key, &error.to_string()),
        })
    }
}

/// Reads a file of certificates or keys with `read`.
///
/// # Errors
/// If it cannot be read repeatedly, or `read` fails.
pub fn read_pem<T>(path: &Path, read: fn(&Path) -> io::Result<T>) -> Result<T, Failure> {
    if path.to_string_lossy().contains("-----BEGIN") {
        return Err(Failure::usage("expected the path of a PEM file, and got its contents"));
    }
    if path.exists() && !path.is_file() {
        return Err(unusable(
            path,
            "it is a folder, a pipe or a device, and the console needs a file that it can read again",
        ));
    }
    read(path).map_err(|error| unusable(path, &describe_io(&error)))
}

fn unusable(path: &Path, why: &str) -> Failure {
    Failure::usage(format!("cannot use {}: {why}", path.display()))
}
