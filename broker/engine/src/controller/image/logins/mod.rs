//! Users, and the rotation of the certificate authority that signs their certificates.
//!
//! Certificates renew themselves and profiles are copied, so the cluster cannot list a user's certificates. Instead each carries a
//! random tag, the user's *series*, and is valid while the user has that series. Revocation replaces it, so no revocation list grows.
//!
//! ```text
//!                 begin                                switch                      end
//! one authority ────────► the next one signs clients ────────► and brokers too ────────► one authority
//!                         both are trusted                     only brokers may still present the previous one
//! ```

mod wire;

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::{Timestamp, limits};

use crate::shared_map::SharedMap;

/// The cluster's users, and any rotation of the certificate authority that is under way.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Logins {
    pub(crate) users: SharedMap<Arc<str>, Arc<User>>,
    pub(crate) rotation: Option<Rotation>,
}

/// A principal that has or had a certificate of the cluster or a password, or whose name was revoked or reserved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    /// The principal.
    pub name: Arc<str>,
    /// The random tag that the user's valid certificates carry; each revocation replaces the tag.
    pub series: Series,
    /// When the newest certificate expires; `None` if the user has none, or all are revoked.
    pub expires_at: Option<Timestamp>,
    /// When the newest certificate was signed.
    pub certified_at: Timestamp,
    /// When the user was last connected, to within [`limits::USER_SEEN_INTERVAL`].
    pub seen_at: Option<Timestamp>,
    /// The SCRAM credentials, for Kafka's clients.
    pub password: Option<Arc<Password>>,
    /// The password that a rotation has replaced. It may have expired.
    pub old_password: Option<OldPassword>,
    /// Whether the entry only keeps the name of another cluster's user, whose permissions were restored or copied. As in that cluster,
    /// outside certificates cannot have the name. The user can still be created.
    pub is_reserved: bool,
}

/// A replaced password. It has the salts of the current one, because a SCRAM client gets the salt before it proves a password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OldPassword {
    /// Its credentials.
    pub password: Arc<Password>,
    /// From this time on, the password is refused.
    pub valid_until: Timestamp,
}

/// A random tag in a user's certificates, replaced at each revocation. Brokers have the default, and so does
/// the administrator before its first revocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Series(pub u64);

/// A user's SCRAM credentials, at least one. Kafka's clients set each by itself, so they may stand for different passwords.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Password(pub BTreeMap<ScramMechanism, ScramCredential>);

/// A SCRAM mechanism, with the number that it has in Kafka's protocol and in the metadata log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScramMechanism {
    /// SCRAM-SHA-256.
    Sha256 = 1,
    /// SCRAM-SHA-512.
    Sha512 = 2,
}

/// The stored form of a password for one mechanism (RFC 5802).
#[derive(Clone, PartialEq, Eq)]
pub struct ScramCredential {
    /// A random salt.
    pub salt: Vec<u8>,
    /// The PBKDF2 iteration count.
    pub iterations: NonZeroU32,
    /// The keys that are derived from the salted password.
    pub keys: ScramKeys,
}

/// The keys of one hash function.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramKeys {
    /// SCRAM's StoredKey, with which the broker checks the client's proof.
    pub stored: Vec<u8>,
    /// SCRAM's ServerKey, with which the broker signs its response.
    pub server: Vec<u8>,
}

/// A rotation of the certificate authority, during which two authorities are trusted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rotation {
    /// The next authority, or after the switch the previous one, encrypted.
    pub other: Arc<[u8]>,
    /// Whether the new certificate authority has replaced the old one as the cluster's authority.
    pub is_switched: bool,
    /// When the last step of the certificate authority's rotation was taken.
    pub since: Timestamp,
}

/// A certificate that a broker has signed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IssuedCertificate {
    /// The user's revocation tag that the certificate carries.
    pub series: Series,
    /// When the certificate expires.
    pub expires_at: Timestamp,
}

/// A request to change a user, or to advance the rotation of the certificate authority.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoginRequest {
    /// Changes the user with this name.
    User(String, UserChange),
    /// Starts a rotation to this encrypted authority.
    BeginRotation(Arc<[u8]>),
    /// Makes the new certificate authority the cluster's authority.
    SwitchAuthority,
    /// Ends the rotation, and drops the previous certificate authority.
    EndRotation,
}

/// A change to a user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UserChange {
    /// Creates the user, with its first certificate.
    Create(IssuedCertificate),
    /// Records another certificate.
    Certify(IssuedCertificate),
    /// Sets or replaces the password.
    SetPassword(Arc<Password>),
    /// Replaces the password, and keeps the current one valid for this long.
    RotatePassword(Arc<Password>, Duration),
    /// Sets or replaces the credential of one mechanism. A user that does not exist is created with this series.
    SetCredential(ScramMechanism, ScramCredential, Series),
    /// Deletes the credential of one mechanism. A user that is left without credentials and certificates is removed; its permissions stay.
    DeleteCredential(ScramMechanism),
    /// Records that the user is connected.
    Seen,
    /// Its certificates and its password become invalid; later certificates carry this series.
    Revoke(Series),
    /// Like `Revoke`, but also for a name that only tokens or outside certificates have.
    RevokePrincipal(Series),
    /// Adds a [reserved](User::is_reserved) entry with this series, unless the name has an entry.
    Reserve(Series),
    /// Deletes the user and its grants.
    Delete,
}

/// The metadata record of a change to a user or the rotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoginRecord {
    /// The new state of a user.
    UserSet(Arc<User>),
    /// The user with this name was deleted.
    UserRemoved(Arc<str>),
    /// The new state of the certificate authority's rotation.
    RotationSet(Option<Rotation>),
}

impl Logins {
    /// The user with this name.
    pub fn user(&self, name: &str) -> Option<&Arc<User>> {
        self.users.get(name)
    }

    /// Every user, by name.
    pub fn users(&self) -> impl ExactSizeIterator<Item = &Arc<User>> {
        self.users.values()
    }

    /// The users from this name on.
    pub fn users_from(&self, first: &str) -> impl Iterator<Item = &Arc<User>> {
        self.users.iter_from(first).map(|(_, user)| user)
    }

    /// Whether both have the same users, with the same series and passwords. Reads only the users that differ.
    pub fn has_same_credentials(&self, other: &Logins) -> bool {
        self.users.diff(&other.users).all(|user| {
            user.before.zip(user.after).is_some_and(|(a, b)| {
                (a.series, &a.password, &a.old_password) == (b.series, &b.password, &b.old_password)
            })
        })
    }

    /// The series that a valid certificate of this principal carries.
    pub fn series(&self, principal: &str) -> Series {
        self.user(principal).map(|user| user.series).unwrap_or_default()
    }

    /// Returns the rotation of the certificate authority that is under way, if any.
    pub fn rotation(&self) -> Option<&Rotation> {
        self.rotation.as_ref()
    }

    pub(crate) fn apply(&mut self, record: &LoginRecord) {
        match record {
            LoginRecord::UserSet(user) => _ = self.users.insert(Arc::clone(&user.name), Arc::clone(user)),
            LoginRecord::UserRemoved(name) => _ = self.users.remove(name),
            LoginRecord::RotationSet(rotation) => self.rotation.clone_from(rotation),
        }
    }
}

impl User {
    /// Returns a revoked user.
    pub fn without_credentials(name: &str, series: Series, now: Timestamp) -> User {
        User {
            name: name.into(),
            series,
            expires_at: None,
            certified_at: now,
            seen_at: None,
            password: None,
            old_password: None,
            is_reserved: false,
        }
    }

    /// The replaced password, while it is valid.
    pub fn valid_old_password(&self, now: Timestamp) -> Option<&OldPassword> {
        self.old_password.as_ref().filter(|old| now < old.valid_until)
    }

    /// The replaced credential for this mechanism, while it is valid.
    pub fn old_credential(&self, mechanism: ScramMechanism, now: Timestamp) -> Option<&ScramCredential> {
        self.valid_old_password(now)?.password.0.get(&mechanism)
    }

    /// The user's credential for this mechanism.
    pub fn credential(&self, mechanism: ScramMechanism) -> Option<&ScramCredential> {
        self.password.as_ref()?.0.get(&mechanism)
    }

    /// Whether the user was revoked, and has got neither a certificate nor a password since.
    pub fn is_revoked(&self) -> bool {
        self.expires_at.is_none() && self.password.is_none() && !self.is_reserved
    }

    /// Whether `seen_at` is old enough to write a new record.
    pub fn is_last_seen_stale(&self, now: Timestamp) -> bool {
        self.seen_at
            .is_none_or(|at| u128::from(at.0.abs_diff(now.0)) >= limits::USER_SEEN_INTERVAL.as_millis())
    }
}

impl ScramMechanism {
    /// Both mechanisms.
    pub const ALL: [ScramMechanism; 2] = [ScramMechanism::Sha256, ScramMechanism::Sha512];

    /// The mechanism with this number.
    pub fn from_number(number: i32) -> Option<ScramMechanism> {
        ScramMechanism::ALL.into_iter().find(|mechanism| *mechanism as i32 == number)
    }
}

impl fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramCredential").finish_non_exhaustive()
    }
}
