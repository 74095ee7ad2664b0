//! The framing of requests and responses on a control stream: stream kind (requests only), length, protobuf.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use quinn::{RecvStream, SendStream};
use quire_protocol::limits;
use quire_protocol::rpc::peer::{self, response};
use quire_protocol::stream::{PREFIX_LEN, StreamKind};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};

use super::PeerError;

/// Returns the extra time that a message gets for its length, so that it also arrives over a slow link. A dead peer does not use this
/// time, because its connection times out.
pub(super) fn transfer_time(length: usize) -> Duration {
    Duration::from_secs((length / limits::PEER_BYTES_PER_SECOND_MIN) as u64)
}

/// Encodes a request with the stream prefix and its length.
pub(super) fn encode(request: &peer::Request) -> Result<Vec<u8>, PeerError> {
    let length = request.encoded_len();
    if length > limits::PEER_MESSAGE_BYTES_MAX {
        return Err(PeerError::TooLong(length));
    }
    let mut bytes = Vec::with_capacity(PREFIX_LEN + 4 + length);
    bytes.extend_from_slice(&StreamKind::Rpc.prefix());
    bytes.extend_from_slice(&(length as u32).to_le_bytes());
    request.encode(&mut bytes).expect("a vector grows as needed");
    Ok(bytes)
}

pub(super) fn encode_response(response: &peer::Response) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(4 + response.encoded_len());
    bytes.extend_from_slice(&(response.encoded_len() as u32).to_le_bytes());
    response.encode(&mut bytes).expect("a vector grows as needed");
    bytes
}

/// Sends a request and reads its response.
pub(super) async fn exchange(
    send: &mut SendStream,
    recv: &mut RecvStream,
    request: Vec<u8>,
) -> Result<response::Body, String> {
    let length = send_request(send, recv, request).await?;
    read_response(recv, length).await
}

/// Like [`exchange`], until a deadline that the lengths of both messages extend.
pub(super) async fn exchange_until(
    deadline: Instant,
    send: &mut SendStream,
    recv: &mut RecvStream,
    request: Vec<u8>,
) -> Result<Result<response::Body, String>, Elapsed> {
    let deadline = deadline + transfer_time(request.len());
    match timeout_at(deadline, send_request(send, recv, request)).await? {
        Ok(length) => timeout_at(deadline + transfer_time(length), read_response(recv, length)).await,
        Err(why) => Ok(Err(why)),
    }
}

/// Returns the length of the response.
async fn send_request(
    send: &mut SendStream,
    recv: &mut RecvStream,
    request: Vec<u8>,
) -> Result<usize, String> {
    send.write_chunk(Bytes::from(request)).await.map_err(|error| error.to_string())?;
    let _ = send.finish();
    read_length(recv, limits::PEER_MESSAGE_BYTES_MAX).await
}

async fn read_response(recv: &mut RecvStream, length: usize) -> Result<response::Body, String> {
    let bytes = read_body(recv, length).await?;
    let response = peer::Response::decode(bytes).map_err(|error| format!("it is malformed: {error}"))?;
    response.body.ok_or_else(|| "this version does not support its response".to_owned())
}

/// Reads a message's length prefix, and checks it against `bytes_max`.
pub(super) async fn read_length(recv: &mut RecvStream, bytes_max: usize) -> Result<usize, String> {
    let mut length = [0; 4];
    recv.read_exact(&mut length).await.map_err(|error| error.to_string())?;
    match u32::from_le_bytes(length) as usize {
        length if length <= bytes_max => Ok(length),
        length => Err(format!("a message of {length} bytes exceeds the limit of {bytes_max}")),
    }
}

pub(super) async fn read_body(recv: &mut RecvStream, length: usize) -> Result<Bytes, String> {
    let mut bytes = vec![0; length];
    recv.read_exact(&mut bytes).await.map_err(|error| error.to_string())?;
    Ok(Bytes::from(bytes))
}
