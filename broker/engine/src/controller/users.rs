//! Handles requests about users and the rotation of the certificate authority.

use std::sync::Arc;

use quire_protocol::{Timestamp, limits};

use super::Refusal;
use super::features::{self, Feature};
use super::image::{Acl, Image};
use super::logins::{
    LoginRecord, LoginRequest, Password, Rotation, ScramCredential, ScramMechanism, Series, User, UserChange,
};
use super::records::Record;
use super::refusal::Result;

pub(super) fn decide_login(image: &Image, now: Timestamp, request: LoginRequest) -> Result<Vec<Record>> {
    let set = |rotation| Record::Login(LoginRecord::RotationSet(rotation));
    let rotation = image.logins().rotation();
    match request {
        LoginRequest::User(
            name,
            change @ (UserChange::SetCredential(..) | UserChange::DeleteCredential(_)),
        ) => {
            let changed = change_user(image, now, &name, change)?;
            Ok([features::raise_level(image, Feature::ScramCredentials.level())?, changed].concat())
        }
        LoginRequest::User(name, change) => change_user(image, now, &name, change),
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
            check_new_user(image, name)?;
            User { series: issued.series, expires_at: Some(issued.expires_at), ..new() }
        }
        (None, UserChange::SetCredential(mechanism, credential, series)) => {
            check_new_user(image, name)?;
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
            if user.is_revoked() && !is_administrator && permission_removals(image, name).next().is_none() {
                return Ok(vec![Record::Login(LoginRecord::UserRemoved(user.name))]);
            }
            user
        }
        (Some(user), UserChange::Seen) if !user.is_last_seen_stale(now) => return Ok(Vec::new()),
        (Some(user), UserChange::Seen) => User { seen_at: Some(now), ..user },
        (Some(user), UserChange::Revoke(series)) => User { series, expires_at: None, password: None, ..user },
        (Some(_), UserChange::Delete) if is_administrator => {
            return Err(Refusal::InvalidUser {
                why: "the administrator cannot be deleted, only revoked: quire user revoke admin",
            });
        }
        (Some(user), UserChange::Delete) => {
            let removal = Record::Login(LoginRecord::UserRemoved(user.name));
            return Ok(permission_removals(image, name).chain([removal]).collect());
        }
    };
    Ok(vec![Record::Login(LoginRecord::UserSet(Arc::new(user)))])
}

/// Returns a record that removes each permission of the user.
fn permission_removals(image: &Image, name: &str) -> impl Iterator<Item = Record> {
    let roles = image.acls.roles().iter().filter(move |acl| acl.principal == name);
    let bindings = image.acls.bindings().iter().filter(move |binding| binding.is_of_user(name));
    roles.cloned().map(Record::AclRemoved).chain(bindings.cloned().map(Record::AclBindingRemoved))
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

fn check_new_user(image: &Image, name: &str) -> Result<()> {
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
    if image.logins().users().len() >= limits::USERS_MAX {
        return Err(Refusal::TooMany { what: "users", max: limits::USERS_MAX });
    }
    Ok(())
}
