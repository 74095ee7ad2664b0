//! Handles requests about users and the rotation of the certificate authority.

use std::sync::Arc;
use std::time::Duration;

use quire_protocol::acl::AclBinding;
use quire_protocol::{Timestamp, limits};

use crate::controller::image::logins::{
    LoginRecord, LoginRequest, OldPassword, Password, Rotation, ScramCredential, ScramMechanism, Series,
    User, UserChange,
};
use crate::controller::image::records::Record;
use crate::controller::image::{Acl, Image};
use crate::controller::refusal::{Result, check_count};
use crate::controller::{Refusal, access};

pub(crate) fn decide_login(image: &Image, now: Timestamp, request: LoginRequest) -> Result<Vec<Record>> {
    let set = |rotation| Record::Login(LoginRecord::RotationSet(rotation));
    let rotation = image.logins().rotation();
    match request {
        LoginRequest::User(name, change) => {
            let changed = change_user(image, now, &name, change)?;
            check_room_for_user(image, &name)?;
            Ok(changed)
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
    use UserChange::{Delete, Reserve, Revoke, RevokePrincipal, Seen};

    let is_administrator = name == Acl::ADMINISTRATOR;
    let new = |series| User::without_credentials(name, series, now);
    // A reserved name counts as free for the changes that give it a credential.
    let gives_credential = !matches!(change, Seen | Revoke(_) | RevokePrincipal(_) | Reserve(_) | Delete);
    let known = match image.logins().user(name) {
        Some(user) if user.is_reserved && gives_credential => None,
        Some(user) => Some(User { old_password: user.valid_old_password(now).cloned(), ..User::clone(user) }),
        // The administrator exists before it has a record.
        None => is_administrator.then(|| new(Series::default())),
    };
    // A revoked principal of a token or an outside certificate can have any name.
    if known.is_some() && gives_credential {
        check_name(name)?;
    }

    let mut records = match change {
        Revoke(_) | RevokePrincipal(_) | Delete => access::tokens::withdraw_all_of(image, name),
        _ => Vec::new(),
    };
    let shown = || name.chars().take(limits::USER_NAME_BYTES_MAX).collect();
    let user = match (known, change) {
        (None, UserChange::Create(issued)) => {
            check_name(name)?;
            User { expires_at: Some(issued.expires_at), ..new(issued.series) }
        }
        (None, UserChange::SetCredential(mechanism, credential, series)) => {
            check_name(name)?;
            with_credential(new(series), mechanism, credential)
        }
        (None, RevokePrincipal(series)) => {
            check_outside_principal(name).map_err(|why| Refusal::InvalidUser { why })?;
            new(series)
        }
        (None, Reserve(series)) => {
            check_name(name)?;
            User { is_reserved: true, ..new(series) }
        }
        (None, _) => return Err(Refusal::UnknownUser { name: shown() }),
        (Some(_), Reserve(_)) => return Ok(Vec::new()),
        (Some(_), UserChange::Create(_)) => return Err(Refusal::UserExists { name: shown() }),
        (Some(user), UserChange::Certify(issued)) if issued.series != user.series => {
            return Err(Refusal::InvalidUser { why: "the user was revoked meanwhile" });
        }
        (Some(user), UserChange::Certify(issued)) => {
            User { expires_at: Some(issued.expires_at), certified_at: now, ..user }
        }
        (Some(user), UserChange::SetPassword(password)) => {
            User { password: Some(password), old_password: None, ..user }
        }
        (Some(user), UserChange::RotatePassword(password, keep_old)) => {
            rotate_password(user, password, keep_old, now)?
        }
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
            // Kafka's tools revoke a user in this way.
            if user.is_revoked() {
                records = access::tokens::withdraw_all_of(image, name);
            }
            user
        }
        (Some(user), Seen) if !user.is_last_seen_stale(now) => return Ok(Vec::new()),
        (Some(user), Seen) => User { seen_at: Some(now), ..user },
        (Some(user), Revoke(series) | RevokePrincipal(series)) => {
            User { seen_at: user.seen_at, certified_at: user.certified_at, ..new(series) }
        }
        (Some(_), Delete) if is_administrator => {
            return Err(Refusal::AdministratorStays);
        }
        (Some(user), Delete) => {
            let grants = image.acls.plan_removal_of_grants(name);
            // The client's broker first removes a long list of grants in slices, so a long list here was granted after that.
            if grants.count() > limits::ACCESS_ITEMS_AT_ONCE {
                return Err(Refusal::InvalidUser {
                    why: "the user got many permissions meanwhile: delete it again",
                });
            }
            records.extend(access::change_acls(image, grants)?);
            records.push(Record::Login(LoginRecord::UserRemoved(user.name)));
            return Ok(records);
        }
    };
    records.push(Record::Login(LoginRecord::UserSet(Arc::new(user))));
    Ok(records)
}

/// A repeated rotation to the same password only moves the end of the old one, so that it cuts off no client.
fn rotate_password(user: User, password: Arc<Password>, keep_old: Duration, now: Timestamp) -> Result<User> {
    if keep_old > limits::OLD_PASSWORD_TIME_MAX {
        return Err(Refusal::InvalidUser { why: "an old password can stay valid for at most 90 days" });
    }
    let has_same_salt = |(mechanism, current): (&ScramMechanism, &ScramCredential)| {
        password
            .0
            .get(mechanism)
            .is_some_and(|new| (&new.salt, new.iterations) == (&current.salt, current.iterations))
    };
    if user.password.as_ref().is_some_and(|current| !current.0.iter().all(has_same_salt)) {
        return Err(Refusal::InvalidUser { why: "the password was changed meanwhile: set it again" });
    }

    let old = match user.password.as_ref() == Some(&password) {
        true => user.old_password.clone().map(|old| old.password),
        false => user.password.clone(),
    };
    let valid_until = Timestamp(now.0.saturating_add(keep_old.as_millis() as i64));
    let old_password = old.map(|password| OldPassword { password, valid_until });
    Ok(User { password: Some(password), old_password, ..user })
}

fn check_room_for_user(image: &Image, name: &str) -> Result<()> {
    if name == Acl::ADMINISTRATOR || image.logins().user(name).is_some() {
        return Ok(());
    }
    check_count(image.logins().users.len() + 1, "users", limits::USERS_MAX)
}

fn with_credential(user: User, mechanism: ScramMechanism, credential: ScramCredential) -> User {
    let mut password = user.password.as_deref().cloned().unwrap_or_default();
    if password.0.get(&mechanism) != Some(&credential) {
        end_password_of(&mut password, mechanism);
        password.0.insert(mechanism, credential);
    }
    User { password: Some(Arc::new(password)), old_password: None, ..user }
}

fn without_credential(user: User, mechanism: ScramMechanism) -> Result<User> {
    if user.credential(mechanism).is_none() {
        return Err(Refusal::InvalidUser { why: "the user has no credential for this mechanism" });
    }
    let mut password = user.password.as_deref().cloned().unwrap_or_default();
    end_password_of(&mut password, mechanism);
    let password = (!password.0.is_empty()).then(|| Arc::new(password));
    Ok(User { password, old_password: None, ..user })
}

/// Removes a mechanism's credential, and every credential that came from the same password.
///
/// A broker derives all credentials of a password with one salt and iteration count. Kafka's tools draw a salt for each credential.
fn end_password_of(password: &mut Password, mechanism: ScramMechanism) {
    if let Some(ended) = password.0.remove(&mechanism) {
        password.0.retain(|_, other| (&other.salt, other.iterations) != (&ended.salt, ended.iterations));
    }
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
    if is_anonymous_or_broker(name) {
        return Err(Refusal::InvalidUser { why: "the names anonymous and broker-ID are reserved" });
    }
    Ok(())
}

/// Validates the principal of a token or an outside certificate.
///
/// # Errors
/// The reason why no such client may have this name.
pub fn check_outside_principal(name: &str) -> Result<(), &'static str> {
    if !(1..=limits::PRINCIPAL_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control) {
        return Err("the principal is empty, has over 256 bytes, or has control characters");
    }
    if [Acl::ADMINISTRATOR, AclBinding::WILDCARD].contains(&name) || is_anonymous_or_broker(name) {
        return Err("a token or an outside certificate cannot name admin, anonymous, a broker or *");
    }
    Ok(())
}

fn is_anonymous_or_broker(name: &str) -> bool {
    name == "anonymous" || name.strip_prefix("broker-").is_some_and(|id| id.parse::<u32>().is_ok())
}
