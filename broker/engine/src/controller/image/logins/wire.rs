//! Users and rotations in the metadata log, in snapshots, and between brokers.

use std::num::NonZeroU32;

use quire_protocol::CollectBTree;
use quire_protocol::rpc::controller::login_request::Body as Asked;
use quire_protocol::rpc::metadata::login_record::Body;
use quire_protocol::rpc::{controller as sent, metadata as stored};

use super::{
    IssuedCertificate, LoginRecord, LoginRequest, Logins, OldPassword, Password, Rotation, ScramCredential,
    ScramKeys, ScramMechanism, Series, User, UserChange,
};
use crate::controller::image::codec::{Codec, Decoded, message_codec, oneof_codec};
use crate::controller::image::records::DecodeError;

oneof_codec! {
    LoginRecord <=> Body {
        UserSet(user) <=> UserSet(user),
        UserRemoved(name) <=> UserRemoved(name),
    }
    encode {
        LoginRecord::RotationSet(Some(rotation)) => Body::RotationSet(rotation.to_proto()),
        LoginRecord::RotationSet(None) => Body::RotationEnded(true),
    }
    decode {
        Body::RotationSet(rotation) => LoginRecord::RotationSet(Some(Codec::from_proto(rotation)?)),
        Body::RotationEnded(_) => LoginRecord::RotationSet(None),
    }
}

oneof_codec! {
    UserChange <=> Asked {
        Create(issued) <=> Create(issued),
        Certify(issued) <=> Certify(issued),
        SetPassword(password) <=> SetPassword(password),
        RotatePassword(password, keep_old_ms) <=> RotatePassword(sent::RotatePassword { password, keep_old_ms }),
        DeleteCredential(mechanism) <=> DeleteCredential(mechanism),
        Revoke(series) <=> Revoke(series),
        RevokePrincipal(series) <=> RevokePrincipal(series),
        Reserve(series) <=> Reserve(series),
    }
    encode {
        UserChange::SetCredential(mechanism, credential, series) => {
            let credential = Some(encode_credential((mechanism, credential)));
            Asked::SetCredential(sent::SetScramCredential { credential, series: series.0 })
        }
        UserChange::Seen => Asked::Seen(true),
        UserChange::Delete => Asked::Delete(true),
    }
    decode {
        Asked::SetCredential(sent::SetScramCredential { credential, series }) => {
            let (mechanism, credential) = decode_credential(credential.unwrap_or_default())?;
            UserChange::SetCredential(mechanism, credential, Series(series))
        }
        Asked::Seen(_) => UserChange::Seen,
        Asked::Delete(_) => UserChange::Delete,
        // These cases change no user. `LoginRequest` decodes them.
        Asked::BeginRotation(_) | Asked::SwitchAuthority(_) | Asked::EndRotation(_) => return Err(DecodeError::Unknown),
    }
}

message_codec! {
    User { name, series, expires_at, certified_at, seen_at, password, old_password, is_reserved }
        <=> stored::User { name, series, expires_at, certified_at, seen_at, password, old_password, is_reserved },
    OldPassword { password, valid_until } <=> stored::OldPassword { password, valid_until },
    Rotation { other, is_switched, since } <=> stored::Rotation { other, is_switched, since },
    IssuedCertificate { series, expires_at } <=> sent::IssuedCertificate { series, expires_at },
}

impl Codec<Vec<stored::LoginRecord>> for Logins {
    fn to_proto(&self) -> Vec<stored::LoginRecord> {
        let users = self.users().cloned().map(LoginRecord::UserSet);
        let rotation = self.rotation.clone().map(|rotation| LoginRecord::RotationSet(Some(rotation)));
        users.chain(rotation).map(|record| stored::LoginRecord { body: record.to_proto() }).collect()
    }

    fn from_proto(records: Vec<stored::LoginRecord>) -> Decoded<Logins> {
        let mut logins = Logins::default();
        for record in records {
            logins.apply(&LoginRecord::from_proto(record.body)?);
        }
        Ok(logins)
    }
}

impl Codec<sent::LoginRequest> for LoginRequest {
    fn to_proto(&self) -> sent::LoginRequest {
        let (user, body) = match self {
            LoginRequest::User(name, change) => (name.as_str(), change.to_proto()),
            LoginRequest::BeginRotation(sealed) => ("", Some(Asked::BeginRotation(sealed.to_vec()))),
            LoginRequest::SwitchAuthority => ("", Some(Asked::SwitchAuthority(true))),
            LoginRequest::EndRotation => ("", Some(Asked::EndRotation(true))),
        };
        sent::LoginRequest { user: user.to_owned(), body }
    }

    fn from_proto(request: sent::LoginRequest) -> Decoded<LoginRequest> {
        Ok(match request.body {
            Some(Asked::BeginRotation(sealed)) => LoginRequest::BeginRotation(sealed.into()),
            Some(Asked::SwitchAuthority(_)) => LoginRequest::SwitchAuthority,
            Some(Asked::EndRotation(_)) => LoginRequest::EndRotation,
            change => LoginRequest::User(request.user, UserChange::from_proto(change)?),
        })
    }
}

impl Codec<stored::Password> for Password {
    /// Writes the short form with one salt if it can hold the password, as it can for each one of `quire user password`.
    fn to_proto(&self) -> stored::Password {
        match ScramMechanism::ALL.map(|mechanism| self.0.get(&mechanism).cloned()) {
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
                credentials: self.0.iter().map(encode_credential).collect(),
                ..stored::Password::default()
            },
        }
    }

    fn from_proto(password: stored::Password) -> Decoded<Password> {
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
        Ok(Password(credentials.into_iter().map(decode_credential).try_collect_map()?))
    }
}

/// A missing password is rejected like an empty one.
impl Codec<Option<stored::Password>> for Password {
    fn to_proto(&self) -> Option<stored::Password> {
        Some(self.to_proto())
    }

    fn from_proto(password: Option<stored::Password>) -> Decoded<Password> {
        Password::from_proto(password.unwrap_or_default())
    }
}

impl Codec<i32> for ScramMechanism {
    fn to_proto(&self) -> i32 {
        *self as i32
    }

    fn from_proto(number: i32) -> Decoded<ScramMechanism> {
        ScramMechanism::from_number(number).ok_or(DecodeError::Field("SCRAM mechanism"))
    }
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

fn decode_credential(credential: stored::ScramCredential) -> Decoded<(ScramMechanism, ScramCredential)> {
    let stored::ScramCredential { mechanism, salt, iterations, stored_key, server_key } = credential;
    let iterations = NonZeroU32::new(iterations).ok_or(DecodeError::Field("iteration count"))?;
    let keys = ScramKeys { stored: stored_key, server: server_key };
    Ok((Codec::from_proto(mechanism)?, ScramCredential { salt, iterations, keys }))
}
