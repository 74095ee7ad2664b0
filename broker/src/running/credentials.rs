//! The identity and the certificates that a broker starts with.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use quire_base::tasks::blocking;
use quire_cluster::cluster::{self, Cluster, ClusterError, WaitLogger};
use quire_cluster::raft::offline;
use quire_engine::controller::{Image, Request};
use quire_host::clock::SystemClock;
use quire_host::metadata_log::{Metadata, ProposeError};
use quire_node::config::Config;
use quire_node::identity::{BrokerIdentity, DataDirectory};
use quire_node::tls::authority::{self, Authority, Subject};
use quire_node::tls::certificates::{ADMINISTRATOR, CertificatesError, Identity};
use quire_node::tls::external::External;
use quire_node::tls::live::Tls;
use quire_node::tls::member::{self, BrokerCredentials};
use quire_node::tls::peers::broker_subject;
use quire_node::tls::signer::{Authorities, Signer};
use quire_node::tls::{renewal, seal, tls_dir};
use quire_peers::certificates::Certificates;
use quire_peers::certificates::renewing::CertificateRenewal;
use quire_storage::disk::{Disk, OsDisk};

use super::error::StartError;

/// The TLS credentials of an administrator client.
#[derive(Clone, PartialEq, Eq)]
pub struct ClientCredentials {
    /// The certificate of the authority that signs broker certificates.
    pub authority_pem: String,
    /// The client's certificate.
    pub certificate_pem: String,
    /// The key of the client's certificate.
    pub key_pem: String,
}

impl ClientCredentials {
    pub(super) fn new(authority_pem: String, identity: Identity) -> ClientCredentials {
        ClientCredentials {
            authority_pem,
            certificate_pem: identity.certificate_pem,
            key_pem: identity.key_pem,
        }
    }

    /// Signs a new administrator's certificate with the authority in a broker's data directory. The broker may be running, and every
    /// certificate may have expired. `passphrase` is that of the authority, if it has one. Blocking.
    ///
    /// # Errors
    /// If the directory cannot be read, or the authority cannot be unsealed.
    pub fn sign_in(
        data_dir: &Path,
        passphrase: Option<&str>,
    ) -> Result<ClientCredentials, CertificatesError> {
        let failed = |source| CertificatesError::File { path: data_dir.to_owned(), source };
        OsDisk.list(&tls_dir(data_dir)).map_err(failed)?;
        let member = member::open(&tls_dir(data_dir), passphrase)?;
        let signed = StoredAuthorities::read(&OsDisk, data_dir, &member).and_then(
            |StoredAuthorities { image, authorities, signer }| {
                let subject = Subject::client(ADMINISTRATOR, image.logins().series(ADMINISTRATOR));
                let identity = renewal::new_identity(&signer, &authorities.of_clients, &subject)?;
                Ok(ClientCredentials::new(authorities.broker_issuers_pem, identity))
            },
        );
        signed.map_err(|why| failed(std::io::Error::other(why)))
    }
}

impl fmt::Debug for ClientCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientCredentials").finish_non_exhaustive()
    }
}

/// Locks the data directory, and reads or creates the certificates in it.
pub(super) async fn open_data_directory(
    settings: &Config,
    disk: Arc<dyn Disk>,
    clock: &SystemClock,
) -> Result<(DataDirectory, BrokerCredentials), StartError> {
    let names = certificate_names(settings);
    let directory = cluster::open_data_directory(settings, Arc::clone(&disk), names.clone(), clock).await?;
    let dir = settings.broker.data_dir.clone();
    let passphrase = settings.tls.passphrase.clone();
    let broker = directory.identity.broker;
    let member = blocking(move || {
        cluster::renew_authority(&*disk, &dir, broker, &names)?;
        close_to_other_accounts(&dir);
        let member = member::open(&tls_dir(&dir), passphrase.as_ref().map(|text| text.0.as_str()))?;
        let renewed = renew_before_connecting(&*disk, &dir, &member, &broker_subject(broker, &names));
        let renewed = renewed.inspect_err(|why| {
            tracing::debug!(why, "the broker's certificate is checked after it has registered")
        });
        Ok::<_, CertificatesError>(renewed.ok().flatten().unwrap_or(member))
    });
    Ok((directory, member.await?))
}

fn certificate_names(settings: &Config) -> Vec<String> {
    let mut names = vec!["localhost".to_owned(), "127.0.0.1".to_owned(), "::1".to_owned()];
    names.extend(settings.network.advertise.as_ref().map(|advertise| advertise.host.clone()));
    let listen = settings.network.listen.ip();
    names.extend((!listen.is_unspecified()).then(|| listen.to_string()));
    names.extend(settings.tls.names.iter().cloned());
    for kafka in settings.kafka.listen.iter().filter(|kafka| kafka.security.has_tls()) {
        names.extend(kafka.advertise.as_ref().map(|advertise| advertise.host.clone()));
        names.extend(Some(kafka.address.ip()).filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string()));
    }
    names.sort();
    names.dedup();
    names
}

pub(super) async fn set_up_tls(settings: &Config, member: &BrokerCredentials) -> Result<Tls, StartError> {
    let tls = Tls::new(member)?;
    let (external, warnings) = load_external_files(settings).await?;
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    tls.trust.external.store(Arc::new(external));
    Ok(tls)
}

/// Loads the files of `[tls]` as a start does, and returns warnings.
///
/// # Errors
/// If the broker would not start with these files.
pub async fn check_tls_files(config: &Config) -> Result<Vec<String>, CertificatesError> {
    load_external_files(config).await.map(|(_, warnings)| warnings)
}

async fn load_external_files(settings: &Config) -> Result<(External, Vec<String>), CertificatesError> {
    let files = settings.tls.external.clone();
    let names = certificate_names(settings);
    blocking(move || {
        let external = External::load(&files)?;
        let warnings = external.list_warnings(&names, authority::now());
        Ok((external, warnings))
    })
    .await
}

/// Moves the authority's key from local disk into the metadata, encrypted, if this broker still has it.
pub(super) async fn move_ca_key_to_metadata(
    cluster: &Cluster,
    settings: &Config,
    identity: &BrokerIdentity,
    member: &BrokerCredentials,
) -> Result<(), ClusterError> {
    let (Some(key_pem), Some(seal_key)) = (member.authority_key_pem.clone(), member.seal_key.clone()) else {
        return Ok(());
    };
    let path = settings.broker.data_dir.join("tls").join("authority.pem");
    let pem = member.authority_pem.clone();
    let cluster_id = identity.cluster_id.clone();
    let sealing = move || -> Result<Arc<[u8]>, CertificatesError> {
        let authority = Authority::from_pem(pem, &key_pem)
            .map_err(|error| CertificatesError::Authority { path, what: error.0.to_owned() })?;
        Ok(seal::seal(&authority, &seal_key, &cluster_id).into())
    };
    let sealed = blocking(sealing).await?;
    let mut wait_log = WaitLogger::new("the cluster's authority is not kept yet");
    // A standalone broker may have created a new authority.
    while cluster.metadata.image().authority().is_none() || cluster.is_only_broker(identity.broker) {
        match cluster.metadata.propose(Request::SetAuthority { sealed: Arc::clone(&sealed) }).await {
            Ok(_) => break,
            Err(error @ ProposeError::Refused(_)) => return Err(ClusterError::Refused(error)),
            Err(error) => wait_log.log_wait(&error.to_string()),
        }
    }
    let dir = settings.broker.data_dir.join("tls");
    blocking(move || member::delete_authority_key(&dir)).await?;
    Ok(())
}

/// Renews due certificates, and starts periodic renewal.
pub(super) async fn start_certificate_renewal(
    cluster: &mut Cluster,
    certificates: &Arc<Certificates>,
    settings: &Config,
) {
    let broker = cluster.view.broker;
    let mut renewing = CertificateRenewal {
        dir: tls_dir(&settings.broker.data_dir),
        broker,
        names: certificate_names(settings),
        external: settings.tls.external.clone(),
        certificates: Arc::clone(certificates),
        peers: cluster.peers.clone(),
        errors: Vec::new(),
        stored: certificates.member.load_full(),
    };
    let epoch = cluster.watch_broker_epoch().borrow().unwrap_or_default();
    let mut images = cluster.metadata.changes();
    let is_current = |image: &Arc<Image>| {
        image.broker(broker).is_some_and(|known| known.epoch >= epoch) || image.is_broker_removed(broker)
    };
    if images.wait_for(is_current).await.is_ok() {
        renewing.run_once().await;
        cluster.spawn(renewing.run());
    }
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The certificate authorities, as read from the metadata log's files.
struct StoredAuthorities {
    image: Arc<Image>,
    authorities: Authorities,
    signer: Signer,
}

impl StoredAuthorities {
    fn read(
        disk: &dyn Disk,
        data_dir: &Path,
        member: &BrokerCredentials,
    ) -> Result<StoredAuthorities, Failure> {
        let image = offline::read(disk, &data_dir.join("metadata"))?.image;
        let signer = Signer::new(image.cluster_id().unwrap_or_default().to_owned(), member.seal_key.clone());
        Ok(StoredAuthorities { authorities: Authorities::of(&image)?, image, signer })
    }
}

/// Renews the broker's certificate, if due, before it connects to other brokers. They would reject one that
/// has expired or missed a rotation.
fn renew_before_connecting(
    disk: &dyn Disk,
    data_dir: &Path,
    member: &BrokerCredentials,
    subject: &Subject,
) -> Result<Option<BrokerCredentials>, Failure> {
    // An authority whose key is still in its file is not in the metadata yet.
    if member.authority_key_pem.is_some() {
        return Ok(None);
    }
    let StoredAuthorities { authorities, signer, .. } = StoredAuthorities::read(disk, data_dir, member)?;
    let is_behind = member.authority_pem != authorities.broker_issuers_pem;
    if !is_behind && !renewal::is_due(&member.broker, subject, &authorities.of_brokers.name) {
        return Ok(None);
    }
    let broker = renewal::new_identity(&signer, &authorities.of_brokers, subject)?;
    let renewed =
        BrokerCredentials { broker, authority_pem: authorities.broker_issuers_pem, ..member.clone() };
    member::store_renewed(&tls_dir(data_dir), member, &renewed)?;
    Ok(Some(renewed))
}

/// Makes the records and credentials private again, because a restored copy has the permissions of its umask. The directory itself
/// stays as it is, because it may hold other files.
fn close_to_other_accounts(data_dir: &Path) {
    let names = OsDisk.list(data_dir).unwrap_or_default();
    let is_private = |name: &&String| {
        ["topics", "metadata", "tls", "client-profile.toml"].contains(&name.as_str())
            || name.trim_start_matches("foreign-").starts_with("journal-")
    };
    let results = names.iter().filter(is_private).map(|name| OsDisk::make_private(&data_dir.join(name)));
    for error in results.filter_map(Result::err) {
        tracing::warn!(%error, "other users can read the data directory; prevent that with: chmod -R go= {data_dir:?}");
    }
}
