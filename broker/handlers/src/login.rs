//! Authenticates clients. A login ends when its certificate, its password or its user is revoked.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_base::budget::Budget;
use quire_base::tasks::spawn;
use quire_cluster::cluster::ClusterView;
use quire_engine::controller::image::logins::{
    IssuedCertificate, LoginRequest, ScramCredential, ScramMechanism, Series, User, UserChange,
};
use quire_engine::controller::{Image, Request, check_outside_principal};
use quire_host::metadata_log::Metadata;
use quire_node::shutdown::Stopping;
use quire_node::tls::authority::{self, LEAF_LIFETIME, PublicKey, Subject};
use quire_node::tls::certificates::ADMINISTRATOR;
use quire_node::tls::clients::ANONYMOUS;
use quire_node::tls::parsed::CertificateInfo;
use quire_node::tls::peers::parse_broker_name;
use quire_peers::certificates::{SignedCert, signing_failure};
use quire_protocol::stream::PASSWORD_REVOKED;
use quire_protocol::{Timestamp, limits};
use quire_services::audit::Origin;
use quire_shard::error::Result;
use rustls_pki_types::{CertificateDer, UnixTime};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::audit::{record_login, record_refused_certificate};
use super::context::Context;
use super::passwords;
use super::principals::connections::{ConnectionList, CredentialKind};

/// The time after which a metadata change has reached every healthy broker.
pub(super) const PROPAGATION_TIME: Duration = Duration::from_secs(1);

const USER_UPDATES_AT_ONCE: usize = 4;

pub const REVOKED_MESSAGE: &str = "the certificate is revoked; an administrator makes a new profile";

const NAME_OF_CLUSTER: &str = "only the cluster's authority may name its users, admin, anonymous and brokers";

/// The name in the audit log for a login by TLS.
pub(crate) const CERTIFICATE_MECHANISM: &str = "certificate";
/// The name in the audit log for a native client's login by password.
pub const PASSWORD_MECHANISM: &str = "password";

#[derive(Debug, Clone)]
pub struct Login {
    pub principal: String,
    proof: Credential,
}

#[derive(Debug, Clone)]
enum Credential {
    None,
    /// A certificate from the cluster's certificate authority.
    Cluster(Arc<CertificateInfo>),
    /// A certificate from an external certificate authority, with its expiry and the name of its issuer.
    External(Timestamp, Arc<str>),
    Password(ScramMechanism, Arc<ScramCredential>),
    /// An OAuth token, with the series that its principal had at the login. The listener enforces its expiry.
    Token(Series),
}

/// The state that all logins of a broker share.
pub struct LoginState {
    /// Changes when permissions, quotas, users or revocations do.
    pub(super) access: watch::Receiver<Arc<Image>>,
    /// Limits concurrent checks of passwords across all listeners, by client address.
    pub(super) password_checks: Arc<Budget>,
    pub connections: Arc<ConnectionList>,
    user_updates: Arc<UserUpdates>,
}

/// The logins and renewals that a broker reports to the controller. Thousands of users can connect at once, and must not fill its queue.
struct UserUpdates {
    /// Users whose login (`true`) or certificate renewal (`false`) waits or is being proposed.
    pending: Mutex<BTreeSet<(String, bool)>>,
    proposals: Semaphore,
}

impl Login {
    pub fn without_credentials(principal: &str) -> Login {
        Login { principal: principal.to_owned(), proof: Credential::None }
    }

    /// Authenticates the certificate chain of a TLS handshake. The client must not be served while the login
    /// [has expired](Login::has_expired). The error is the message for the client, and is recorded in the audit log.
    pub async fn by_certificate(
        context: &Context,
        client: &Origin,
        chain: &[CertificateDer<'_>],
    ) -> Result<Login, &'static str> {
        let refuse = |principal: Option<&str>, why: &'static str| {
            record_login(context, client, principal, CERTIFICATE_MECHANISM, Err(why));
            why
        };
        let (leaf, rest) = chain
            .split_first()
            .ok_or_else(|| refuse(None, "a client certificate of the cluster's authority is needed"))?;
        let holder = context.features.certificates.tls.trust.verify_client(leaf, rest, UnixTime::now());
        let holder = holder.map_err(|_| refuse(None, "the certificate's authority is not trusted"))?;
        let CertificateInfo { subject, issuer, expires_at, .. } = &holder.certificate;
        let refuse_subject = |principal: Option<&str>, why: &'static str| {
            let client = principal.map_or_else(|| client.clone(), |name| client.with_principal(name));
            record_refused_certificate(context, &client, subject, issuer, why);
            why
        };
        let principal = holder.principal.ok_or_else(|| {
            let why = "the certificate lacks the name that tls.principal asks for, or matches none of tls.principal_mapping_rules";
            refuse_subject(None, why)
        })?;
        if holder.is_external {
            // Any client of the external certificate authority could request a certificate with such a name.
            let why = match context.metadata.image().logins().user(&principal) {
                Some(user) if user.is_revoked() => Some("the certificate's principal is revoked"),
                Some(_) => Some(NAME_OF_CLUSTER),
                None if is_reserved(&principal) => Some(NAME_OF_CLUSTER),
                None => check_outside_principal(&principal).err(),
            };
            if let Some(why) = why {
                return Err(refuse_subject(Some(&principal), why));
            }
            return Ok(Login { principal, proof: Credential::External(*expires_at, issuer.as_str().into()) });
        }
        let login = Login { principal, proof: Credential::Cluster(Arc::new(holder.certificate)) };
        // Another broker may have created the user a moment ago.
        let mut images = context.metadata.changes();
        let is_valid = matches!(
            timeout(PROPAGATION_TIME, images.wait_for(|image| login.is_valid(image))).await,
            Ok(Ok(_))
        );
        if is_valid {
            return Ok(login);
        }
        let has_controller = *context.is_alive.borrow();
        let why = if has_controller {
            "the certificate is revoked"
        } else {
            "the certificate is revoked, or newer than the metadata of this isolated broker"
        };
        refuse(Some(&login.principal), why);
        Err(REVOKED_MESSAGE)
    }

    /// Creates the login of a client that has proven this password. `None` if the password has changed since.
    pub fn by_password(
        image: &Image,
        user: &str,
        mechanism: ScramMechanism,
        credential: ScramCredential,
    ) -> Option<Login> {
        Some(Login {
            principal: user.to_owned(),
            proof: Credential::Password(mechanism, Arc::new(credential)),
        })
        .filter(|login| login.is_valid(image))
    }

    /// Creates the login of a client whose verified token names this principal. The error is the message for the client.
    pub fn by_token(image: &Image, principal: String) -> Result<Login, &'static str> {
        check_outside_principal(&principal)?;
        let proof = Credential::Token(image.logins().series(&principal));
        Some(Login { principal, proof })
            .filter(|login| login.is_valid(image))
            .ok_or("the token names a user that is revoked")
    }

    /// Records in the audit log that a login without SASL is complete, or why it is refused after all.
    pub fn record(&self, context: &Context, client: &Origin, result: Result<(), &'static str>) {
        let mechanism = match self.proof {
            Credential::None => "none",
            Credential::Password(..) => PASSWORD_MECHANISM,
            _ => CERTIFICATE_MECHANISM,
        };
        record_login(context, client, Some(&self.principal), mechanism, result);
    }

    pub fn expires_at(&self) -> Option<Timestamp> {
        match &self.proof {
            Credential::None | Credential::Password(..) | Credential::Token(_) => None,
            Credential::Cluster(certificate) => Some(certificate.expires_at),
            Credential::External(expires_at, _) => Some(*expires_at),
        }
    }

    /// Returns how the client has logged in. A password that is not the user's current one counts as old.
    pub(super) fn credential_kind(&self, image: &Image) -> CredentialKind {
        let current = |mechanism| image.logins().user(&self.principal)?.credential(mechanism);
        match &self.proof {
            Credential::None => CredentialKind::None,
            Credential::Cluster(_) => CredentialKind::Profile,
            Credential::External(..) => CredentialKind::OutsideCertificate,
            Credential::Password(mechanism, used) if current(*mechanism) == Some(&**used) => {
                CredentialKind::Password
            }
            Credential::Password(..) => CredentialKind::OldPassword,
            Credential::Token(_) => CredentialKind::Token,
        }
    }

    /// The issuer of an outside certificate; empty for other credentials.
    pub(super) fn outside_issuer(&self) -> &str {
        match &self.proof {
            Credential::External(_, issuer) => issuer,
            _ => "",
        }
    }

    pub fn has_expired(&self) -> bool {
        self.expires_at().is_some_and(|at| at < authority::now())
    }

    /// Waits until the login is revoked, and returns the message for the client. Meanwhile, periodically
    /// records that the user is connected.
    pub async fn wait_until_revoked(&self, context: &Context) -> &'static str {
        let mut changes = context.features.logins.access.clone();
        if matches!(self.proof, Credential::None) {
            return std::future::pending().await;
        }
        loop {
            changes.mark_unchanged();
            let image = context.metadata.image();
            if !self.is_valid(&image) {
                return self.revocation_message();
            }
            if image
                .logins()
                .user(&self.principal)
                .is_some_and(|user| user.is_last_seen_stale(authority::now()))
            {
                self.update_user(context, UserChange::Seen);
            }
            // No change of the metadata marks the end of an old password.
            let now = authority::now();
            let old = image.logins().user(&self.principal).and_then(|user| user.old_password.as_ref());
            let time_left = match old.filter(|_| self.credential_kind(&image) == CredentialKind::OldPassword)
            {
                Some(old) => Duration::from_millis(old.valid_until.0.saturating_sub(now.0).max(1) as u64),
                None => Duration::MAX,
            };
            drop(image);
            if let Ok(Err(_)) = timeout(time_left.min(limits::USER_SEEN_INTERVAL), changes.changed()).await {
                return std::future::pending().await;
            }
        }
    }

    /// Returns the message for a client whose login is no longer valid.
    pub fn revocation_message(&self) -> &'static str {
        match self.proof {
            Credential::Password(..) => PASSWORD_REVOKED,
            Credential::Token(_) => "the user that the token names was revoked, deleted or created",
            Credential::External(..) => {
                "the certificate has expired, or its principal was revoked or became a user"
            }
            _ => REVOKED_MESSAGE,
        }
    }

    /// Signs the client's key again if its certificate is past half its lifetime, or the CA is being rotated.
    pub async fn renew_certificate(&mut self, context: &Context) -> Result<Option<SignedCert>> {
        let Credential::Cluster(certificate) = &self.proof else { return Ok(None) };
        let Some(key) = PublicKey::from_bytes(&certificate.public_key) else { return Ok(None) };
        let image = context.metadata.image();
        let now = authority::now();
        // Other brokers would reject a certificate until they have the new certificate authority.
        let is_spreading = image.logins().rotation().is_some_and(|rotation| {
            (0..PROPAGATION_TIME.as_millis() as i64).contains(&(now.0 - rotation.since.0))
        });
        let is_replaced = !is_spreading
            && certificate.issuer
                != context.features.certificates.authorities().map_err(signing_failure)?.of_clients.name;
        let is_due = is_replaced || certificate.expires_within(LEAF_LIFETIME / 2, now);
        if !is_due || !self.is_valid(&image) || parse_broker_name(&self.principal).is_some() {
            return Ok(None);
        }
        let series = certificate.series();
        let signed = context
            .features
            .certificates
            .sign_client(Subject::client(&self.principal, series), key)
            .await
            .map_err(signing_failure)?;
        tracing::info!(principal = self.principal, "renewed a client's certificate");
        if image.logins().user(&self.principal).is_some() {
            self.update_user(
                context,
                UserChange::Certify(IssuedCertificate { series, expires_at: signed.certificate.expires_at }),
            );
        }
        self.proof = Credential::Cluster(Arc::new(signed.certificate.clone()));
        Ok(Some(signed))
    }

    pub fn is_valid(&self, image: &Image) -> bool {
        match &self.proof {
            Credential::None => true,
            Credential::External(..) => !self.has_expired() && image.logins().user(&self.principal).is_none(),
            Credential::Password(mechanism, credential) => {
                let is_valid = |user: &Arc<User>| {
                    user.credential(*mechanism) == Some(&**credential)
                        || user.old_credential(*mechanism, authority::now()) == Some(&**credential)
                };
                image.logins().user(&self.principal).is_some_and(is_valid)
            }
            Credential::Token(series) => {
                *series == image.logins().series(&self.principal)
                    && !image.logins().user(&self.principal).is_some_and(|user| user.is_revoked())
            }
            Credential::Cluster(certificate) => {
                certificate.series() == image.logins().series(&self.principal)
                    && !image.is_revoked(&certificate.serial)
            }
        }
    }

    /// Proposes the change in the background: it only informs operators, and a login must not need a quorum.
    fn update_user(&self, context: &Context, change: UserChange) {
        let key = (self.principal.clone(), change == UserChange::Seen);
        let updates = Arc::clone(&context.features.logins.user_updates);
        let metadata = Arc::downgrade(&context.metadata);
        if updates.pending.lock().expect("the lock is not poisoned").insert(key.clone()) {
            spawn(async move {
                let _permit = updates.proposals.acquire().await;
                let request = Request::Login(LoginRequest::User(key.0.clone(), change));
                if let Some(proposed) = metadata.upgrade().map(|metadata| metadata.propose(request)) {
                    let _ = proposed.await;
                }
                updates.pending.lock().expect("the lock is not poisoned").remove(&key);
            });
        }
    }
}

/// Returns the mechanism's name in SASL.
pub fn scram_name(mechanism: ScramMechanism) -> &'static str {
    match mechanism {
        ScramMechanism::Sha256 => "SCRAM-SHA-256",
        ScramMechanism::Sha512 => "SCRAM-SHA-512",
    }
}

/// Whether only the cluster itself may give a client this name.
fn is_reserved(principal: &str) -> bool {
    [ADMINISTRATOR, ANONYMOUS].contains(&principal) || parse_broker_name(principal).is_some()
}

/// Starts to follow the metadata. Only images that can revoke a login or a permission, or that change a quota, count as changes,
/// because each wakes every connection and stream.
pub fn start(cluster: &ClusterView, mut stopping: Stopping) -> LoginState {
    let mut images = cluster.metadata.changes();
    let (sender, access) = watch::channel(Arc::clone(&images.borrow_and_update()));
    let follow = async move {
        while images.changed().await.is_ok() {
            let image = Arc::clone(&images.borrow_and_update());
            sender.send_if_modified(|known| {
                let is_same = has_same_access(known, &image);
                *known = image;
                !is_same
            });
        }
    };
    spawn(async move {
        tokio::select! {
            () = follow => {}
            () = stopping.wait_for_stop() => {}
        }
    });
    let updates = UserUpdates { pending: Mutex::default(), proposals: Semaphore::new(USER_UPDATES_AT_ONCE) };
    LoginState {
        access,
        connections: ConnectionList::start(cluster),
        password_checks: Budget::new(passwords::CHECKS_MAX, 1),
        user_updates: Arc::new(updates),
    }
}

fn has_same_access(before: &Image, now: &Image) -> bool {
    before.logins().has_same_credentials(now.logins())
        && before.acls() == now.acls()
        && before.quotas() == now.quotas()
        && before.revoked_serials().eq(now.revoked_serials())
        // The logs of a soft-deleted topic stay open, so only a new check of the permissions ends its streams.
        && !now.has_new_soft_deletion(before)
        && !now.has_new_letter_origins(before)
}
