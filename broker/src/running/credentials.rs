//! The identity and the certificates that a broker starts with.

use std::fmt;
use std::sync::Arc;

use quire_storage::disk::Disk;

use super::error::StartError;
use crate::clock::SystemClock;
use crate::cluster::{self, tls_dir};
use crate::config::Config;
use crate::identity::DataDirectory;
use crate::threads::blocking;
use crate::tls::member::{self, Member};

/// What a client needs to connect, beside the address. The principal is an administrator.
#[derive(Clone, PartialEq, Eq)]
pub struct ClientCredentials {
    /// The certificate of the authority that signs the broker's.
    pub authority_pem: String,
    /// The client's certificate.
    pub certificate_pem: String,
    /// The key of the client's certificate.
    pub key_pem: String,
}

impl fmt::Debug for ClientCredentials {
    /// Without the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientCredentials").finish_non_exhaustive()
    }
}

/// Takes the data directory, and reads or makes the certificates in it.
pub(super) async fn prepare(
    config: &Config,
    disk: Arc<dyn Disk>,
    clock: &SystemClock,
) -> Result<(DataDirectory, Member), StartError> {
    let names = certificate_names(config);
    let directory = cluster::enter(config, Arc::clone(&disk), names.clone(), clock).await?;
    let (dir, passphrase, broker) =
        (config.data_dir.clone(), config.cluster.passphrase.clone(), directory.identity.broker);
    let member = blocking(move || {
        cluster::renew_authority(&*disk, &dir, broker, &names)?;
        member::open(&tls_dir(&dir), passphrase.as_ref().map(|text| text.0.as_str()))
    });
    Ok((directory, member.await?))
}

pub(super) fn certificate_names(config: &Config) -> Vec<String> {
    let mut names = vec!["localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned()];
    names.extend(config.network.advertise.as_ref().map(|advertise| advertise.host.clone()));
    let listen = config.network.listen.ip();
    names.extend((!listen.is_unspecified()).then(|| listen.to_string()));
    names.extend(config.tls.names.iter().cloned());
    names.sort();
    names.dedup();
    names
}
