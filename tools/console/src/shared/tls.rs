//! The console's certificate. Each connection reads the files again, so a renewal needs no restart.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use quire_command::failure::{Failure, describe_io};
use quire_protocol::sync::lock;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::log;

const PEM_BYTES_MAX: u64 = 1024 * 1024;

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
    texts: Result<[String; 2], Failure>,
    config: Arc<ServerConfig>,
}

impl Certificate {
    pub fn load(files: TlsFiles) -> Result<Arc<Certificate>, Failure> {
        let texts = files.read()?;
        let loaded = Loaded { config: files.parse(&texts)?, texts: Ok(texts) };
        Ok(Arc::new(Certificate { files, loaded: Mutex::new(loaded) }))
    }

    /// Returns the newest usable certificate, blocking on file I/O. During a renewal the two files may not match.
    pub fn reload(&self) -> Arc<ServerConfig> {
        let mut loaded = lock(&self.loaded);
        let texts = self.files.read();
        if texts != loaded.texts {
            loaded.texts = texts.clone();
            match texts.and_then(|texts| self.files.parse(&texts)) {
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
    fn read(&self) -> Result<[String; 2], Failure> {
        Ok([read_pem(&self.certificate)?, read_pem(&self.key)?])
    }

    /// The PEM parser's errors are left out, because they can quote a key.
    fn parse(&self, [chain, key]: &[String; 2]) -> Result<Arc<ServerConfig>, Failure> {
        let chain: Vec<_> =
            CertificateDer::pem_slice_iter(chain.as_bytes()).collect::<Result<_, _>>().unwrap_or_default();
        if chain.is_empty() {
            return Err(unusable(&self.certificate, "it has no complete certificate in PEM"));
        }
        let key =
            PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| match key.contains("ENCRYPTED") {
                true => unusable(&self.key, "it is protected by a passphrase")
                    .hint("remove that with: openssl pkey -in FILE"),
                false => unusable(&self.key, "it has no complete private key in PEM"),
            })?;
        let config =
            ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
                .with_safe_default_protocol_versions()
                .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key));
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

/// Reads a file of certificates or keys.
///
/// # Errors
/// If it cannot be read repeatedly, is too large, or is not text.
pub fn read_pem(path: &Path) -> Result<String, Failure> {
    if path.to_string_lossy().contains("-----BEGIN") {
        return Err(Failure::usage("expected the path of a PEM file, and got its contents"));
    }
    if path.exists() && !path.is_file() {
        return Err(unusable(
            path,
            "it is a folder, a pipe or a device, and the console needs a file that it can read again",
        ));
    }
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(PEM_BYTES_MAX + 1).read_to_end(&mut bytes));
    if read.map_err(|error| unusable(path, &describe_io(&error)))? as u64 > PEM_BYTES_MAX {
        return Err(unusable(path, "it is larger than 1 MiB"));
    }
    if bytes.contains(&0) {
        return Err(unusable(path, "it is binary or UTF-16: save it as PEM in UTF-8"));
    }
    let text = String::from_utf8_lossy(&bytes).replace('\u{feff}', "");
    Ok(text.lines().flat_map(|line| [line.trim(), "\n"]).collect())
}

fn unusable(path: &Path, why: &str) -> Failure {
    Failure::usage(format!("cannot use {}: {why}", path.display()))
}
