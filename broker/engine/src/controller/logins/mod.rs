//! Who can log in: the users, and the rotation of the authority that signs their certificates.
//!
//! Certificates renew themselves and profiles are copied, so the cluster cannot list a user's certificates. Each carries the user's
//! *series* instead, and is valid while the user has that series. Revoking draws a new one, and so needs no list that grows.
//!
//! ```text
//!                 begin                                switch                      end
//! one authority ────────► the next one signs clients ────────► and brokers too ────────► one authority
//!                         both are trusted                     only brokers may still show the previous one
//! ```

mod wire;

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;

use quire_protocol::{Timestamp, limits};

/// The users, and the rotation under way.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Logins {
    pub(super) users: BTreeMap<Arc<str>, Arc<User>>,
    pub(super) rotation: Option<Rotation>,
}

/// A principal that the cluster gave a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    /// The principal.
    pub name: Arc<str>,
    /// Of the valid certificates.
    pub series: Series,
    /// When the newest certificate expires; `None` if all are revoked.
    pub expires_at: Option<Timestamp>,
    /// When the newest certificate was signed.
    pub certified_at: Timestamp,
    /// When the user was last connected, to within [`limits::USER_SEEN_INTERVAL`].
    pub seen_at: Option<Timestamp>,
    /// For Kafka's clients.
    pub password: Option<Arc<Password>>,
}

/// Marks the certificates of a user between two revocations. The default is that of principals that are not users: brokers, and the
/// administrator before its first revocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Series(pub u64);

/// What SCRAM (RFC 5802) keeps of a password.
#[derive(Clone, PartialEq, Eq)]
pub struct Password {
    /// Drawn for each password.
    pub salt: Vec<u8>,
    /// Of PBKDF2.
    pub iterations: NonZeroU32,
    /// For SCRAM-SHA-256.
    pub sha256: ScramKeys,
    /// For SCRAM-SHA-512.
    pub sha512: ScramKeys,
}

/// The keys of one hash function.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramKeys {
    /// Checks the client's proof.
    pub stored: Vec<u8>,
    /// Signs the broker's answer.
    pub server: Vec<u8>,
}

/// Two authorities are trusted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rotation {
    /// Sealed: the next authority, or after the switch the previous one.
    pub other: Arc<[u8]>,
    /// Whether the next authority has become the cluster's.
    pub is_switched: bool,
    /// When the last step was taken.
    pub since: Timestamp,
}

/// A certificate that a broker has signed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Issued {
    /// What it carries.
    pub series: Series,
    /// When it expires.
    pub expires_at: Timestamp,
}

/// A change that is asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoginRequest {
    /// Of the user with this name.
    User(String, UserChange),
    /// With the next authority, sealed.
    BeginRotation(Arc<[u8]>),
    /// The next authority becomes the cluster's.
    SwitchAuthority,
    /// The previous authority is forgotten.
    EndRotation,
}

/// What happens to a user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UserChange {
    /// It is new, with its first certificate.
    Create(Issued),
    /// It gets another certificate.
    Certify(Issued),
    /// It gets a password, in place of the one that it had.
    SetPassword(Arc<Password>),
    /// It is connected.
    Seen,
    /// Its certificates and its password become invalid; later certificates carry this series.
    Revoke(Series),
    /// It goes, with its permissions.
    Delete,
}

/// A change that was decided.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoginRecord {
    /// A user as it is from now on.
    UserSet(Arc<User>),
    /// The user with this name is gone.
    UserRemoved(Arc<str>),
    /// The rotation as it is from now on.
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

    /// The series that a valid certificate of this principal carries.
    pub fn series(&self, principal: &str) -> Series {
        self.user(principal).map(|user| user.series).unwrap_or_default()
    }

    /// The rotation under way.
    pub fn rotation(&self) -> Option<&Rotation> {
        self.rotation.as_ref()
    }

    pub(super) fn apply(&mut self, record: &LoginRecord) {
        match record {
            LoginRecord::UserSet(user) => _ = self.users.insert(Arc::clone(&user.name), Arc::clone(user)),
            LoginRecord::UserRemoved(name) => _ = self.users.remove(name),
            LoginRecord::RotationSet(rotation) => self.rotation.clone_from(rotation),
        }
    }
}

impl User {
    /// Whether it is worth a record that the user is connected now.
    pub fn is_seen_anew(&self, now: Timestamp) -> bool {
        self.seen_at
            .is_none_or(|at| u128::from(at.0.abs_diff(now.0)) >= limits::USER_SEEN_INTERVAL.as_millis())
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Password").finish_non_exhaustive()
    }
}
