//! Keeps a running broker's certificates valid: follows the certificate authorities in the metadata, renews
//! certificates that are due, and reloads external files.
//!
//! It starts after the broker has registered. Before that the image may be older than the files, and would
//! restore an authority that has been replaced.

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quire_base::RESOLVED_TARGET;
use quire_base::tasks::blocking;
use quire_engine::controller::Image;
use quire_host::clock::Clock;
use quire_node::tls::authority::{self, PublicKey, Subject};
use quire_node::tls::certificates::{ADMINISTRATOR, Identity};
use quire_node::tls::external::{External, ExternalTls};
use quire_node::tls::member::{self, BrokerCredentials};
use quire_node::tls::peers::broker_subject;
use quire_node::tls::renewal;
use quire_protocol::BrokerId;
use quire_protocol::rpc::peer::RenewRequest;

use super::Certificates;
use super::requests::sign_at_any;
use crate::peers::Peers;

/// The interval between checks of the files and expiry dates.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

type Failure = Box<dyn Error + Send + Sync>;

pub struct CertificateRenewal {
    pub dir: PathBuf,
    pub broker: BrokerId,
    pub names: Vec<String>,
    pub external: ExternalTls,
    pub certificates: Arc<Certificates>,
    pub peers: Peers,
    /// The errors of the last round, so that each is logged once.
    pub errors: Vec<String>,
    /// The keys and certificates as last written to disk.
    pub stored: Arc<BrokerCredentials>,
}

impl CertificateRenewal {
    /// Renews this broker's certificates when they are due, until the metadata is closed.
    pub async fn run(mut self) {
        let mut images = self.certificates.metadata.changes();
        let mut jumps = self.certificates.clock.watch_jumps();
        let relevant = |image: &Image| {
            (
                image.authority().cloned(),
                image.logins().rotation().cloned(),
                image.logins().series(ADMINISTRATOR),
            )
        };
        loop {
            let seen = relevant(&images.borrow());
            self.run_once().await;
            self.rotate_if_due().await;
            tokio::select! {
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
                Ok(()) = jumps.changed() => {}
                changed = images.wait_for(|image| relevant(image) != seen) => if changed.is_err() { return },
            }
        }
    }

    /// Runs every renewal step once. A step that fails keeps its previous state.
    pub async fn run_once(&mut self) {
        let done = [self.renew().await, self.store().await, self.reload_files().await];
        let errors: Vec<_> =
            done.into_iter().filter_map(Result::err).map(|error| error.to_string()).collect();
        for why in errors.iter().filter(|why| !self.errors.contains(why)) {
            tracing::error!(why, "cannot renew the broker's certificates");
        }
        if errors.is_empty() && !self.errors.is_empty() {
            tracing::info!(target: RESOLVED_TARGET, "the broker's certificates are up to date again");
        }
        self.errors = errors;
    }

    async fn renew(&self) -> Result<(), Failure> {
        let certificates = &self.certificates;
        let authorities = certificates.authorities()?;
        certificates.tls.trust.replace(&authorities)?;
        let member = certificates.member.load_full();
        let authority_pem = authorities.broker_issuers_pem;
        if member.authority_pem != authority_pem {
            self.update_credentials(|member| member.authority_pem.clone_from(&authority_pem));
        }
        let subject = broker_subject(self.broker, &self.names);
        if renewal::is_due(&member.broker, &subject, &authorities.of_brokers.name) {
            let identity = self.new_identity(subject).await?;
            certificates.tls.certificate.replace(&identity, &authority_pem)?;
            self.update_credentials(|member| member.broker = identity);
        }
        let subject =
            Subject::client(ADMINISTRATOR, certificates.metadata.image().logins().series(ADMINISTRATOR));
        if renewal::is_due(&member.client, &subject, &authorities.of_clients.name) {
            let signer = Arc::clone(&certificates.signer);
            let identity =
                blocking(move || renewal::new_identity(&signer, &authorities.of_clients, &subject)).await?;
            self.update_credentials(|member| member.client = identity);
        }
        Ok(())
    }

    /// Creates a certified key. Another broker signs it if this one cannot decrypt the authority's key.
    async fn new_identity(&self, subject: Subject) -> Result<Identity, Failure> {
        let key = authority::new_key()?;
        let public_key = PublicKey::of(&key);
        let request =
            RenewRequest { public_key: public_key.as_bytes().to_vec().into(), names: self.names.clone() };
        let certificate_pem = match self.certificates.sign_broker(subject, public_key).await {
            Ok(signed) => signed,
            Err(here) => {
                let voters = self.certificates.metadata.quorum().voters.into_values();
                let others: Vec<_> = voters.filter(|broker| *broker != self.broker).collect();
                sign_at_any(&self.peers, others, &request)
                    .await
                    .map_err(|there| format!("{here}; {there}"))?
            }
        };
        Ok(Identity { certificate_pem, key_pem: key.serialize_pem() })
    }

    fn update_credentials(&self, change: impl FnOnce(&mut BrokerCredentials)) {
        let mut member = BrokerCredentials::clone(&self.certificates.member.load());
        change(&mut member);
        self.certificates.member.store(Arc::new(member));
    }

    /// Storing certificates is a separate step, so that a broker with a full disk still follows a rotation.
    async fn store(&mut self) -> Result<(), Failure> {
        let dir = self.dir.clone();
        let before = Arc::clone(&self.stored);
        let now = self.certificates.member.load_full();
        if !Arc::ptr_eq(&before, &now) {
            self.stored = blocking(move || member::store_renewed(&dir, &before, &now).map(|()| now)).await?;
        }
        Ok(())
    }

    async fn reload_files(&self) -> Result<(), Failure> {
        if self.external != ExternalTls::default() {
            let files = self.external.clone();
            let before = self.certificates.tls.trust.external.load_full();
            let names = self.names.clone();
            let warn_if_new = move |loaded: &External| {
                if !loaded.has_same_chain(&before) {
                    tracing::info!("loaded a new tls.certificate");
                    let warnings = loaded.list_warnings(&names, authority::now());
                    for warning in warnings.into_iter().chain(loaded.check_authority_is_known(&before)) {
                        tracing::warn!("{warning}");
                    }
                }
            };
            let external = blocking(move || External::load(&files).inspect(warn_if_new)).await?;
            self.certificates.tls.trust.external.store(Arc::new(external));
        }
        Ok(())
    }

    /// Runs a due rotation step. Needs a trusted clock: a switch that comes years early locks clients out.
    async fn rotate_if_due(&self) {
        let metadata = &self.certificates.metadata;
        let now = self.certificates.clock.now();
        if now.is_trusted
            && metadata.quorum().is_leader()
            && let Ok(authorities) = self.certificates.authorities()
            && let Some(step) = renewal::step_due(
                authorities.of_brokers.expires_at,
                metadata.image().logins().rotation(),
                now.wall,
            )
            && let Err(error) = self.certificates.rotate_authority(step).await
        {
            tracing::debug!(?step, %error, "the rotation of the authority waits");
        }
    }
}
