//! Handles requests about users and the rotation of the certificate authority.

use std::sync::Arc;

use quire_protocol::{Timestamp, limits};

use crate::controller::image::features::Feature;
use crate::controller::image::logins::{
    LoginRecord, LoginRequest, Password, Rotation, ScramCredential, ScramMechanism, Series, User, UserChange,
};
use crate::controller::image::records::Record;
use crate::controller::image::{Acl, Image};
use crate::controller::refusal::Result;
use crate::controller::{Level, Refusal, access, features};

const ADMINISTRATOR_STAYS: &str =
    "the administrator cannot be deleted, only revoked: quire user revoke admin";

pub(crate) fn decide_login(image: &Image, now: Timestamp, request: LoginRequest) -> Result<Vec<Record>> {
    let set = |rotation| Record::Login(LoginRecord::RotationSet(rotation));
    let rotation = image.logins().rotation();
    match request {
        LoginRequest::User(
            name,
            change @ (UserChange::SetCredential(..) | UserChange::DeleteCredential(_)),
        ) => {
            let changed = change_user(image, now, &name, change)?;
            let level = level_for_user(image, &name)?.max(Feature::ScramCredentials.level());
            Ok([features::raise_level(image, level)?, changed].concat())
        }
        LoginRequest::User(name, change) => {
            let changed = change_user(image, now, &name, change)?;
            Ok([features::raise_level(image, level_for_user(image, &name)?)?, changed].concat())
        }
        LoginRequest::BeginRotation(_) if rotation.is_some() => Err(Refusal::Rotating),
        LoginRequest::BeginRotation(other)
            if other.is_empty() || other.len() > limits::AUTHORITY_BYTES_MAX =>
        {
            Err(Refusal::AuthorityLength { given: other.len() })
        }
        LoginRequest::BeginRotation(other) => {
            Ok(vec![set(Some(Rotation { other, is_switched: false, since: now }))])
        }
        LoginRequest::SwitchAuthority => {
            let next = rotation.filter(|rotation| !rotation.is_switched).ok_or(Refusal::NotRotating)?;
            let other = image.authority().cloned().ok_or(Refusal::NotRotating)?;
            check_brokers_alive(image)?;
            let switched = Rotation { other, is_switched: true, since: now };
            Ok(vec![Record::AuthoritySet { sealed: Arc::clone(&next.other) }, set(Some(switched))])
        }
        LoginRequest::EndRotation => {
            rotation.filter(|rotation| rotation.is_switched).ok_or(Refusal::NotRotating)?;
            check_brokers_alive(image)?;
            Ok(vec![set(None)])
        }
    }
}

/// A broker that misses two rotation steps shares no authority with the rest, so cannot fetch the new one.
fn check_brokers_alive(image: &Image) -> Result<()> {
    match image.brokers().find(|broker| !broker.is_active()) {
        Some(down) => Err(Refusal::RotationNeedsBroker { broker: down.id }),
        None => Ok(()),
    }
}

fn change_user(image: &Image, now: Timestamp, name: &str, change: UserChange) -> Result<Vec<Record>> {
    let is_administrator = name == Acl::ADMINISTRATOR;
    let new = || User {
        name: name.into(),
        series: Series::default(),
        expires_at: None,
        certified_at: now,
        seen_at: None,
        password: None,
    };
    // The administrator exists before it has a record.
    let known =
        image.logins().user(name).map(|user| User::clone(user)).or_else(|| is_administrator.then(new));
    let shown = || name.chars().take(limits::USER_NAME_BYTES_MAX).collect();
    let user = match (known, change) {
        (None, UserChange::Create(issued)) => {
            check_name(name)?;
            User { series: issued.series, expires_at: Some(issued.expires_at), ..new() }
        }
        (None, UserChange::SetCredential(mechanism, credential, series)) => {
            check_name(name)?;
            with_credential(User { series, ..new() }, mechanism, credential)
        }
        (None, _) => return Err(Refusal::UnknownUser { name: shown() }),
        (Some(_), UserChange::Create(_)) => return Err(Refusal::UserExists { name: shown() }),
        (Some(user), UserChange::Certify(issued)) if issued.series != user.series => {
            return Err(Refusal::InvalidUser { why: "the user was revoked meanwhile" });
        }
        (Some(user), UserChange::Certify(issued)) => {
            User { expires_at: Some(issued.expires_at), certified_at: now, ..user }
        }
        (Some(user), UserChange::SetPassword(password)) => User { password: Some(password), ..user },
        (Some(user), UserChange::SetCredential(mechanism, credential, _)) => {
            with_credential(user, mechanism, credential)
        }
        (Some(user), UserChange::DeleteCredential(mechanism)) => {
            let user = without_credential(user, mechanism)?;
            // The administrator keeps its record, because its revoked certificates have the default series.
            // A user with permissions keeps it, or an external certificate with its name would get them.
            if user.is_revoked() && !is_administrator && !image.acls.names_user(name) {
                return Ok(vec![Record::Login(LoginRecord::UserRemoved(user.name))]);
            }
            user
        }
        (Some(user), UserChange::Seen) if !user.is_last_seen_stale(now) => return Ok(Vec::new()),
        (Some(user), UserChange::Seen) => User { seen_at: Some(now), ..user },
        (Some(user), UserChange::Revoke(series)) => User { series, expires_at: None, password: None, ..user },
        (Some(_), UserChange::Delete) if is_administrator => {
            return Err(Refusal::InvalidUser { why: ADMINISTRATOR_STAYS });
        }
        (Some(user), UserChange::Delete) => {
            let removal = Record::Login(LoginRecord::UserRemoved(user.name));
            let grants = image.acls.plan_removal_of_grants(name);
            // The client's broker first removes a long list of grants in slices, so a long list here was granted after that.
            if grants.count() > limits::ACCESS_ITEMS_AT_ONCE {
                return Err(Refusal::InvalidUser {
                    why: "the user got many permissions meanwhile: delete it again",
                });
            }
            return Ok([access::change_acls(image, grants)?, vec![removal]].concat());
        }
    };
    Ok(vec![Record::Login(LoginRecord::UserSet(Arc::new(user)))])
}

fn level_for_user(image: &Image, name: &str) -> Result<Level> {
    if name == Acl::ADMINISTRATOR || image.logins().user(name).is_some() {
        return Ok(Level(0));
    }
    features::level_for_count(image.logins().users.len() + 1, "users", limits::USERS_MAX)
}

fn with_credential(user: User, mechanism: ScramMechanism, credential: ScramCredential) -> User {
    let mut password = user.password.as_deref().cloned().unwrap_or_default();
    password.0.insert(mechanism, credential);
    User { password: Some(Arc::new(password)), ..user }
}

fn without_credential(user: User, mechanism: ScramMechanism) -> Result<User> {
    let Password(mut credentials) = user.password.as_deref().cloned().unwrap_or_default();
    credentials
        .remove(&mechanism)
        .ok_or(Refusal::InvalidUser { why: "the user has no credential for this mechanism" })?;
    Ok(User { password: (!credentials.is_empty()).then(|| Arc::new(Password(credentials))), ..user })
}

/// Validates the name of a new user.
///
/// # Errors
/// If the name is invalid or reserved.
pub fn check_name(name: &str) -> Result<()> {
    let is_valid = name.len() <= limits::USER_NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte));
    if !is_valid {
        let why =
            "a user's name has 1 to 64 ASCII letters, digits and - _ . @, and begins with a letter or digit";
        return Err(Refusal::InvalidUser { why });
    }
    if name == "anonymous" || name.strip_prefix("broker-").is_some_and(|id| id.parse::<u32>().is_ok()) {
        return Err(Refusal::InvalidUser { why: "the names anonymous and broker-NUMBER are reserved" });
    }
    Ok(())
}
