//! Users and rotations in the metadata log, in snapshots, and between brokers.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::rpc::controller::login_request::Body as Asked;
use quire_protocol::rpc::metadata::login_record::Body;
use quire_protocol::rpc::{controller as sent, metadata as stored};
use quire_protocol::{CollectBTree, Timestamp};

use super::{
    IssuedCertificate, LoginRecord, LoginRequest, Logins, OldPassword, Password, Rotation, ScramCredential,
    ScramKeys, ScramMechanism, Series, User, UserChange,
};
use crate::controller::image::records::DecodeError;

impl Logins {
    pub(crate) fn to_stored(&self) -> Vec<stored::LoginRecord> {
        let users = self.users().cloned().map(LoginRecord::UserSet);
        let rotation = self.rotation.clone().map(|rotation| LoginRecord::RotationSet(Some(rotation)));
        users.chain(rotation).map(|record| record.to_stored()).collect()
    }

    pub(crate) fn from_stored(records: Vec<stored::LoginRecord>) -> Result<Logins, DecodeError> {
        let mut logins = Logins::default();
        for record in records {
            logins.apply(&LoginRecord::from_stored(record)?);
        }
        Ok(logins)
    }
}

impl LoginRecord {
    pub(crate) fn to_stored(&self) -> stored::LoginRecord {
        let body = match self {
            LoginRecord::UserSet(user) => Body::UserSet(stored::User {
                name: user.name.to_string(),
                series: user.series.0,
                expires_at: user.expires_at.map(|at| at.0),
                certified_at: user.certified_at.0,
                seen_at: user.seen_at.map(|at| at.0),
                password: user.password.as_deref().map(encode_password),
                old_password: user.old_password.as_ref().map(|old| stored::OldPassword {
                    password: Some(encode_password(&old.password)),
                    valid_until: old.valid_until.0,
                }),
                is_reserved: user.is_reserved,
            }),
            LoginRecord::UserRemoved(name) => Body::UserRemoved(name.to_string()),
            LoginRecord::RotationSet(Some(Rotation { other, is_switched, since })) => {
                Body::RotationSet(stored::Rotation {
                    other: other.to_vec(),
                    is_switched: *is_switched,
                    since: since.0,
                })
            }
            LoginRecord::RotationSet(None) => Body::RotationEnded(true),
        };
        stored::LoginRecord { body: Some(body) }
    }

    pub(crate) fn from_stored(record: stored::LoginRecord) -> Result<LoginRecord, DecodeError> {
        Ok(match record.body.ok_or(DecodeError::Unknown)? {
            Body::UserSet(user) => LoginRecord::UserSet(Arc::new(User {
                name: user.name.into(),
                series: Series(user.series),
                expires_at: user.expires_at.map(Timestamp),
                certified_at: Timestamp(user.certified_at),
                seen_at: user.seen_at.map(Timestamp),
                password: user.password.map(decode_password).transpose()?,
                old_password: user.old_password.map(decode_old_password).transpose()?,
                is_reserved: user.is_reserved,
            })),
            Body::UserRemoved(name) => LoginRecord::UserRemoved(name.into()),
            Body::RotationSet(stored::Rotation { other, is_switched, since }) => {
                LoginRecord::RotationSet(Some(Rotation {
                    other: other.into(),
                    is_switched,
                    since: Timestamp(since),
                }))
            }
            Body::RotationEnded(_) => LoginRecord::RotationSet(None),
        })
    }
}

impl LoginRequest {
    pub(crate) fn to_wire(&self) -> sent::LoginRequest {
        let (user, body) = match self {
            LoginRequest::User(name, change) => (name.as_str(), encode_user_change(change)),
            LoginRequest::BeginRotation(sealed) => ("", Asked::BeginRotation(sealed.to_vec())),
            LoginRequest::SwitchAuthority => ("", Asked::SwitchAuthority(true)),
            LoginRequest::EndRotation => ("", Asked::EndRotation(true)),
        };
        sent::LoginRequest { user: user.to_owned(), body: Some(body) }
    }

    pub(crate) fn from_wire(request: sent::LoginRequest) -> Result<LoginRequest, DecodeError> {
        let read = |sent: sent::IssuedCertificate| IssuedCertificate {
            series: Series(sent.series),
            expires_at: Timestamp(sent.expires_at),
        };
        let of_user = |change| LoginRequest::User(request.user, change);
        Ok(match request.body.ok_or(DecodeError::Unknown)? {
            Asked::Create(issued) => of_user(UserChange::Create(read(issued))),
            Asked::Certify(issued) => of_user(UserChange::Certify(read(issued))),
            Asked::SetPassword(password) => of_user(UserChange::SetPassword(decode_password(password)?)),
            Asked::SetCredential(sent::SetScramCredential { credential, series }) => {
                let (mechanism, credential) = decode_credential(credential.unwrap_or_default())?;
                of_user(UserChange::SetCredential(mechanism, credential, Series(series)))
            }
            Asked::DeleteCredential(number) => {
                of_user(UserChange::DeleteCredential(decode_mechanism(number)?))
            }
            Asked::RotatePassword(sent::RotatePassword { password, keep_old_ms }) => {
                let password = decode_password(password.unwrap_or_default())?;
                of_user(UserChange::RotatePassword(password, Duration::from_millis(keep_old_ms)))
            }
            Asked::RevokePrincipal(series) => of_user(UserChange::RevokePrincipal(Series(series))),
            Asked::Reserve(series) => of_user(UserChange::Reserve(Series(series))),
            Asked::Seen(_) => of_user(UserChange::Seen),
            Asked::Revoke(series) => of_user(UserChange::Revoke(Series(series))),
            Asked::Delete(_) => of_user(UserChange::Delete),
            Asked::BeginRotation(sealed) => LoginRequest::BeginRotation(sealed.into()),
            Asked::SwitchAuthority(_) => LoginRequest::SwitchAuthority,
            Asked::EndRotation(_) => LoginRequest::EndRotation,
        })
    }
}

fn encode_user_change(change: &UserChange) -> Asked {
    let write = |issued: &IssuedCertificate| sent::IssuedCertificate {
        series: issued.series.0,
        expires_at: issued.expires_at.0,
    };
    match change {
        UserChange::Create(issued) => Asked::Create(write(issued)),
        UserChange::Certify(issued) => Asked::Certify(write(issued)),
        UserChange::SetPassword(password) => Asked::SetPassword(encode_password(password)),
        UserChange::SetCredential(mechanism, credential, series) => {
            let credential = Some(encode_credential((mechanism, credential)));
            Asked::SetCredential(sent::SetScramCredential { credential, series: series.0 })
        }
        UserChange::DeleteCredential(mechanism) => Asked::DeleteCredential(*mechanism as i32),
        UserChange::RotatePassword(password, keep_old) => Asked::RotatePassword(sent::RotatePassword {
            password: Some(encode_password(password)),
            keep_old_ms: keep_old.as_millis() as u64,
        }),
        UserChange::RevokePrincipal(series) => Asked::RevokePrincipal(series.0),
        UserChange::Reserve(series) => Asked::Reserve(series.0),
        UserChange::Seen => Asked::Seen(true),
        UserChange::Revoke(series) => Asked::Revoke(series.0),
        UserChange::Delete => Asked::Delete(true),
    }
}

/// Writes the short form with one salt if it can hold the password, as it can for each one of `quire user password`.
fn encode_password(password: &Password) -> stored::Password {
    match ScramMechanism::ALL.map(|mechanism| password.0.get(&mechanism).cloned()) {
        [Some(sha256), Some(sha512)]
            if sha256.salt == sha512.salt && sha256.iterations == sha512.iterations =>
        {
            stored::Password {
                salt: sha256.salt,
                iterations: sha256.iterations.get(),
                stored_key_256: sha256.keys.stored,
                server_key_256: sha256.keys.server,
                stored_key_512: sha512.keys.stored,
                server_key_512: sha512.keys.server,
                credentials: Vec::new(),
            }
        }
        _ => stored::Password {
            credentials: password.0.iter().map(encode_credential).collect(),
            ..stored::Password::default()
        },
    }
}

fn decode_password(password: stored::Password) -> Result<Arc<Password>, DecodeError> {
    let shared = |mechanism: ScramMechanism, stored_key, server_key| stored::ScramCredential {
        mechanism: mechanism as i32,
        salt: password.salt.clone(),
        iterations: password.iterations,
        stored_key,
        server_key,
    };
    let credentials = match password.credentials.is_empty() {
        true => vec![
            shared(ScramMechanism::Sha256, password.stored_key_256, password.server_key_256),
            shared(ScramMechanism::Sha512, password.stored_key_512, password.server_key_512),
        ],
        false => password.credentials,
    };
    Ok(Arc::new(Password(credentials.into_iter().map(decode_credential).try_collect_map()?)))
}

fn decode_old_password(old: stored::OldPassword) -> Result<OldPassword, DecodeError> {
    let password = decode_password(old.password.unwrap_or_default())?;
    Ok(OldPassword { password, valid_until: Timestamp(old.valid_until) })
}

fn encode_credential(
    (mechanism, credential): (&ScramMechanism, &ScramCredential),
) -> stored::ScramCredential {
    let ScramCredential { salt, iterations, keys } = credential.clone();
    stored::ScramCredential {
        mechanism: *mechanism as i32,
        salt,
        iterations: iterations.get(),
        stored_key: keys.stored,
        server_key: keys.server,
    }
}

fn decode_credential(
    credential: stored::ScramCredential,
) -> Result<(ScramMechanism, ScramCredential), DecodeError> {
    let stored::ScramCredential { mechanism, salt, iterations, stored_key, server_key } = credential;
    let iterations = NonZeroU32::new(iterations).ok_or(DecodeError::Field("iteration count"))?;
    let keys = ScramKeys { stored: stored_key, server: server_key };
    Ok((decode_mechanism(mechanism)?, ScramCredential { salt, iterations, keys }))
}

fn decode_mechanism(number: i32) -> Result<ScramMechanism, DecodeError> {
    ScramMechanism::from_number(number).ok_or(DecodeError::Field("SCRAM mechanism"))
}
