//! Messages about users and the certificate authority.

use std::time::Duration;

use quire_engine::controller::image::logins::User;
use quire_handlers::caller::Caller;
use quire_handlers::{authority, users};
use quire_node::tls::renewal::Step;
use quire_peers::certificates::SignedCert;
use quire_protocol::rpc::control::change_user_request::Change;
use quire_protocol::rpc::control::{
    self, AuthorityRequest, AuthorityResponse, Certificate, CertifyUserRequest, ChangeUserRequest,
    ChangeUserResponse, ListUsersRequest, ListUsersResponse, RotationStep,
};
use quire_shard::error::{RequestError, Result};

use super::page::take_page;

pub(super) async fn issue_certificate(caller: &Caller, request: CertifyUserRequest) -> Result<Certificate> {
    let signed = match request.is_new {
        true => users::create(caller, &request.name, &request.public_key).await?,
        false => users::certify_key(caller, &request.name, &request.public_key).await?,
    };
    Ok(encode_certificate(signed))
}

pub(crate) fn encode_certificate(signed: SignedCert) -> Certificate {
    Certificate { certificate_pem: signed.certificate_pem, authority_pem: signed.authority_pem }
}

pub(super) async fn change(caller: &Caller, request: ChangeUserRequest) -> Result<ChangeUserResponse> {
    match request.change {
        Some(Change::Password(password)) => {
            users::set_password(caller, &request.name, password, None).await?
        }
        Some(Change::RotatePassword(control::PasswordRotation { password, keep_old_ms })) => {
            users::set_password(caller, &request.name, password, Some(Duration::from_millis(keep_old_ms)))
                .await?
        }
        Some(Change::RevokePrincipal(true)) => users::revoke_principal(caller, &request.name).await?,
        Some(Change::Reserve(true)) => users::reserve(caller, &request.name).await?,
        Some(Change::Revoke(true)) => users::revoke(caller, &request.name).await?,
        Some(Change::Delete(true)) => users::delete(caller, &request.name).await?,
        Some(Change::ComparePassword(password)) => {
            let is_same_password = users::is_password(caller, &request.name, password).await?;
            return Ok(ChangeUserResponse { is_same_password });
        }
        _ => return Err(RequestError::invalid("the request names no change of the user")),
    }
    Ok(ChangeUserResponse::default())
}

pub(super) fn list(caller: &Caller, request: &ListUsersRequest) -> Result<ListUsersResponse> {
    let logins = users::list(caller)?;
    // A reserved name is no user yet.
    let created = logins.users_from(&request.from).filter(|user| !user.is_reserved);
    let (page, next) = take_page(created, request.limit);
    let users = page.into_iter().map(|user| encode_user(user));
    Ok(ListUsersResponse { users: users.collect(), next: next.map(|user| user.name.to_string()) })
}

pub(super) fn encode_user(user: &User) -> control::User {
    control::User {
        name: user.name.to_string(),
        expires_at: user.expires_at.map(|at| at.0),
        seen_at: user.seen_at.map(|at| at.0),
        has_password: user.password.is_some(),
    }
}

pub(super) async fn manage_authority(
    caller: &Caller,
    request: AuthorityRequest,
) -> Result<AuthorityResponse> {
    match request.step() {
        RotationStep::None => {}
        RotationStep::Begin => authority::rotate(caller, Step::Begin).await?,
        RotationStep::Finish => authority::rotate(caller, Step::Switch).await?,
    }
    let described = authority::describe(caller)?;
    Ok(AuthorityResponse {
        name: described.name,
        expires_at: described.expires_at.0,
        next_name: described.next_name.unwrap_or_default(),
        users_behind: described.users_behind.iter().map(ToString::to_string).collect(),
        authority_pem: described.authority_pem,
    })
}
