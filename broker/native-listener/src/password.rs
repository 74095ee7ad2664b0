//! The login of a client that has a password and no certificate. A connection gets one attempt.

use std::net::IpAddr;

use quire_handlers::audit::record_login;
use quire_handlers::context::Context;
use quire_handlers::login::{Login, PASSWORD_MECHANISM};
use quire_handlers::passwords;
use quire_protocol::rpc::control::{LoginRequest, LoginResponse, Response, request, response};
use quire_protocol::rpc::decode_request;
use quire_protocol::stream::{PREFIX_LEN, StreamKind};
use quire_protocol::{ErrorCode, limits};
use quire_services::audit::{Origin, Protocol};
use quire_shard::error::RequestError;
use quire_transport::{Connection, RecvStream, SendStream};
use tokio::time::{Instant, sleep, timeout_at};

use super::rpc;

/// The error of a connection whose password was not checked.
pub(super) const NO_LOGIN: &str = "the login is malformed, or did not finish in time";

/// Serves the first request of the connection. The hello records a successful login in the audit log.
pub(super) async fn log_in(
    connection: &Connection,
    peer: IpAddr,
    context: &Context,
) -> Result<Login, &'static str> {
    let deadline = Instant::now() + limits::HELLO_TIME_MAX;
    let check = async {
        let (send, mut recv) = connection.accept_stream().await.ok()?;
        let LoginRequest { user, password } = read_login(&mut recv).await?;
        Some((passwords::log_in(context, peer, &user, password).await, user, send))
    };
    let (outcome, user, mut send) = timeout_at(deadline, check).await.ok().flatten().ok_or(NO_LOGIN)?;
    let conclude = async {
        let Err(why) = outcome else {
            return respond(&mut send, response::Body::Login(LoginResponse {})).await;
        };
        let client = Origin::unknown(peer, Protocol::Native);
        let name = passwords::existing_name(&context.image(), &user);
        record_login(context, &client, name.as_deref(), PASSWORD_MECHANISM, Err(why));
        sleep(passwords::FAILURE_DELAY).await;
        let error = match *context.is_alive.borrow() {
            true => RequestError::new(ErrorCode::NotAuthorized, why),
            false => RequestError::new(
                ErrorCode::Unavailable,
                format!("{why}, or newer than the metadata of this isolated broker"),
            ),
        };
        respond(&mut send, response::Body::Error(error.into())).await;
        // QUIC discards a response that is still under way when the broker closes.
        connection.closed().await;
    };
    let _ = timeout_at(deadline, conclude).await;
    outcome
}

async fn read_login(recv: &mut RecvStream) -> Option<LoginRequest> {
    let mut prefix = [0; PREFIX_LEN];
    let mut length = [0; 4];
    recv.read_exact(&mut prefix).await.ok()?;
    recv.read_exact(&mut length).await.ok()?;
    let length = u32::from_le_bytes(length) as usize;
    if prefix != StreamKind::Rpc.prefix() || length > limits::HELLO_BYTES_MAX {
        return None;
    }
    let mut bytes = vec![0; length];
    recv.read_exact(&mut bytes).await.ok()?;
    match decode_request(&bytes).ok()?.body? {
        request::Body::Login(login) => Some(login),
        _ => None,
    }
}

async fn respond(send: &mut SendStream, body: response::Body) {
    if send.write_all(&rpc::encode(&Response { body: Some(body) })).await.is_ok() {
        send.finish();
    }
}
