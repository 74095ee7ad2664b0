//! One control request and its response, each length-prefixed.
//!
//! The memory of both counts first against the connection, so that a stalled client delays only itself, and
//! then against the broker. A request's memory is released before its response's is acquired.

use std::pin::pin;
use std::sync::Arc;

use bytes::BytesMut;
use prost::Message;
use quire_base::budget::{Reservation, Upload, UploadError};
use quire_base::offload::offload;
use quire_node::net::endpoint::close_code;
use quire_protocol::rpc::control::{Request, Response, request, response};
use quire_protocol::rpc::decode_request;
use quire_protocol::{ErrorCode, limits};
use quire_shard::error::RequestError;
use quire_transport::{RecvStream, SendStream};
use tokio::sync::SemaphorePermit;
use tokio::time::timeout;

use super::message::{self, StreamEnd};
use super::session::Session;
use super::{control, hello, share};

pub(super) async fn serve(session: &Arc<Session>, send: &mut SendStream, recv: &mut RecvStream) {
    // One connection must not fill the queues of the coordinators and the controller.
    let permit = session.requests.acquire().await;
    let (kind, outcome) = match read_request(session, recv).await {
        Err(StreamEnd::Gone) => return,
        Ok((Request { body: Some(request::Body::OpenShareSession(open)) }, memory))
            if session.has_hello() =>
        {
            // A share session lasts as long as its member, so it must not count as a running request.
            drop((permit, memory));
            return Box::pin(share::serve(session, open, send, recv)).await;
        }
        Ok((request, _memory)) => {
            (control::request_label(request.body.as_ref()), respond(session, request).await)
        }
        Err(StreamEnd::Rejected(error)) => (control::request_label(None), Err(error)),
    };
    count_request(session, kind, outcome.as_ref().err());
    let body = outcome.unwrap_or_else(|error| response::Body::Error(error.into()));
    let response = limit_response_size(body);
    let memory =
        timeout(limits::MESSAGE_TIME_MAX, MessageMemory::of_response(session, response.encoded_len()));
    let Ok(memory) = memory.await else { return send.reset(close_code(ErrorCode::TimedOut)) };
    let account = memory.as_ref().map(|_| &session.rpc_memory);
    let _ = message::write_or_evict(send, &mut [encode(&response).into()], account.as_slice()).await;
}

pub(super) fn count_request(session: &Session, kind: &'static str, error: Option<&RequestError>) {
    let metrics = &session.caller.context.metrics;
    metrics.requests.increment(1);
    metrics.responses.for_key(&(kind, error.map_or("OK", |error| error.code.name()))).increment(1);
    if error.is_some() {
        metrics.requests_failed.increment(1);
    }
}

async fn read_request<'a>(
    session: &'a Session,
    recv: &mut RecvStream,
) -> Result<(Request, Option<MessageMemory<'a>>), StreamEnd> {
    let mut length = [0; 4];
    message::read_short(recv, &mut length, "the request").await?;
    read_request_body(session, recv, u32::from_le_bytes(length) as usize).await
}

/// Reads a request whose length has arrived.
pub(super) async fn read_request_body<'a>(
    session: &'a Session,
    recv: &mut RecvStream,
    length: usize,
) -> Result<(Request, Option<MessageMemory<'a>>), StreamEnd> {
    let limit = if session.has_hello() { limits::RPC_BYTES_MAX } else { limits::HELLO_BYTES_MAX };
    if length > limit {
        let message = format!("a request of {length} bytes exceeds the limit of {limit}");
        return Err(RequestError::new(ErrorCode::InvalidRequest, message).into());
    }
    let (bytes, memory) = if length <= limits::HELLO_BYTES_MAX {
        let mut bytes = BytesMut::zeroed(length);
        message::read_short(recv, &mut bytes, "the request").await?;
        (bytes, None)
    } else {
        let of_connection =
            timeout(limits::MESSAGE_TIME_MAX, session.rpc_bytes.acquire_many(length as u32)).await;
        let of_connection = of_connection
            .map_err(|_| message::read_timeout_error("the request"))?
            .map_err(|_| StreamEnd::Gone)?;
        let mut upload = Upload::new(&session.rpc_memory, length, Some(limits::MESSAGE_TIME_MAX));
        upload.receive(recv).await.map_err(|error| match error {
            UploadError::NoMemory => message::read_timeout_error("the request").into(),
            error => StreamEnd::from(error),
        })?;
        let (bytes, of_broker) = upload.finish();
        (bytes, Some(MessageMemory { _of_broker: of_broker, _of_connection: of_connection }))
    };
    match decode_request(&bytes) {
        Ok(request) => Ok((request, memory)),
        Err(error) => Err(RequestError::new(ErrorCode::InvalidRequest, error.to_string()).into()),
    }
}

async fn respond(session: &Session, request: Request) -> Result<response::Body, RequestError> {
    match request.body {
        None => Err(RequestError::invalid("the request asks for nothing this broker knows")),
        Some(request::Body::Hello(hello)) => hello::respond(session, &hello).await.map(response::Body::Hello),
        _ if !session.has_hello() => {
            Err(RequestError::invalid("the first request of a connection must be hello"))
        }
        _ if session.caller.context.stopping.is_requested() => Err(RequestError::shutting_down()),
        Some(message) => {
            // The stream may have been opened before a revocation.
            session.check_login().await?;
            let threads = control::may_compute_long(&message).then_some(&session.caller.request_threads);
            let response = offload(threads, pin!(control::respond(session, message))).await?;
            if matches!(response, response::Body::CertifyUser(_) | response::Body::CreateJoinToken(_)) {
                // Credentials created during a revocation would outlive it.
                session.check_login().await?;
            }
            Ok(response)
        }
    }
}

/// The memory of one message, released on drop. Messages up to `HELLO_BYTES_MAX` take none, so heartbeats
/// never wait for memory; the limit on a connection's requests bounds them.
pub(super) struct MessageMemory<'a> {
    _of_broker: Reservation,
    _of_connection: SemaphorePermit<'a>,
}

impl<'a> MessageMemory<'a> {
    /// Acquires the connection's share first, so a response waiting for it holds nothing that others need.
    async fn of_response(session: &'a Session, bytes: usize) -> Option<MessageMemory<'a>> {
        if bytes <= limits::HELLO_BYTES_MAX {
            return None;
        }
        let of_connection = session.rpc_bytes.acquire_many(bytes as u32).await.ok()?;
        Some(MessageMemory {
            _of_broker: session.rpc_memory.reserve(bytes).await,
            _of_connection: of_connection,
        })
    }
}

/// Replaces a response that exceeds the clients' size limit with an error.
fn limit_response_size(body: response::Body) -> Response {
    let response = Response { body: Some(body) };
    if response.encoded_len() <= limits::RPC_BYTES_MAX {
        return response;
    }
    let message = format!("the answer has {} bytes; ask for less at once", response.encoded_len());
    let error = RequestError::new(ErrorCode::LimitExceeded, message);
    Response { body: Some(response::Body::Error(error.into())) }
}

pub(super) fn encode(response: &Response) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(4 + response.encoded_len());
    bytes.extend_from_slice(&(response.encoded_len() as u32).to_le_bytes());
    response.encode(&mut bytes).expect("a vector grows as needed");
    bytes
}
