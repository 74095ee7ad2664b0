//! Reads fixed-size messages within their deadline, and writes error responses.

use bytes::Bytes;
use futures_util::FutureExt;
use quire_base::budget::{Account, StallDetector, UploadError};
use quire_node::net::endpoint::close_code;
use quire_protocol::ErrorCode;
use quire_protocol::limits;
use quire_protocol::stream::{Answer, StreamError};
use quire_shard::error::{RequestError, Result};
use quire_transport::{RecvStream, SendStream};
use tokio::time::timeout;

/// Why a stream ends early.
pub(super) enum StreamEnd {
    /// The client disconnected or closed the stream.
    Gone,
    /// The client receives this error.
    Rejected(RequestError),
}

impl From<RequestError> for StreamEnd {
    fn from(error: RequestError) -> StreamEnd {
        StreamEnd::Rejected(error)
    }
}

impl From<UploadError> for StreamEnd {
    fn from(error: UploadError) -> StreamEnd {
        StreamEnd::Rejected(match error {
            UploadError::Gone => return StreamEnd::Gone,
            UploadError::NoMemory => {
                RequestError::new(ErrorCode::MemoryFull, "no room for a batch in the broker's produce memory")
            }
            UploadError::TooSlow | UploadError::Stalled(_) => {
                RequestError::new(ErrorCode::TimedOut, error.to_string())
            }
        })
    }
}

/// Writes all chunks. Resets the stream if the client stops reading, or reads too slowly while others wait for the memory in `accounts`.
pub(super) async fn write_or_evict(
    send: &mut SendStream,
    mut chunks: &mut [Bytes],
    accounts: &[&Account],
) -> Result<(), StreamEnd> {
    // Most writes complete at once, and need no timer.
    if let Some(written) = send.write_chunks(chunks).now_or_never() {
        chunks = &mut chunks[written.map_err(|_| StreamEnd::Gone)?.chunks..];
    }
    if chunks.is_empty() {
        return Ok(());
    }

    // Boxed, to keep the futures of consumers small.
    Box::pin(write_with_deadline(send, chunks, accounts)).await
}

async fn write_with_deadline(
    send: &mut SendStream,
    mut chunks: &mut [Bytes],
    accounts: &[&Account],
) -> Result<(), StreamEnd> {
    let mut pace = StallDetector::new(chunks.iter().map(Bytes::len).sum());
    while !chunks.is_empty() {
        let writing = timeout(limits::CONSUME_STALL_MAX, send.write_chunks(chunks));
        let Ok(Ok(written)) = pace.run_io(accounts, writing).await else {
            // Only a reset keeps the client from treating a partial response as complete.
            send.reset(close_code(ErrorCode::TimedOut));
            return Err(StreamEnd::Gone);
        };
        let written = written.map_err(|_| StreamEnd::Gone)?;
        pace.record_progress(written.bytes);
        chunks = &mut chunks[written.chunks..];
    }
    Ok(())
}

/// Fills a short buffer within the time for a message.
pub(super) async fn read_short(recv: &mut RecvStream, out: &mut [u8], what: &str) -> Result<(), StreamEnd> {
    let read = timeout(limits::MESSAGE_TIME_MAX, recv.read_exact(out)).await;
    read.map_err(|_| read_timeout_error(what))?.map_err(|_| StreamEnd::Gone)
}

/// Reads a stream's header; `None` if the client ended the stream or is gone.
pub(crate) async fn read_header<const N: usize>(recv: &mut RecvStream) -> Result<Option<[u8; N]>> {
    let mut header = [0; N];
    match timeout(limits::MESSAGE_TIME_MAX, recv.read_exact(&mut header)).await {
        Ok(Ok(())) => Ok(Some(header)),
        Ok(Err(_)) => Ok(None),
        Err(_) => Err(read_timeout_error("the stream's header")),
    }
}

/// Ends a stream with an error. Also stops the receiving side, so that no more data is buffered for it.
pub(crate) async fn fail_stream(send: &mut SendStream, recv: &mut RecvStream, error: &RequestError) {
    let mut bytes = Vec::with_capacity(64 + error.message.len());
    if let (_, Some(advice)) = error.message.clone().encode() {
        Answer::Advice(advice).encode(&mut bytes);
    }
    Answer::Failure(error.clone().into()).encode(&mut bytes);
    recv.stop(close_code(error.code));
    // A client that does not read the error in time gets a reset.
    match timeout(limits::MESSAGE_TIME_MAX, send.write_all(&bytes)).await {
        Ok(Ok(())) => send.finish(),
        _ => send.reset(close_code(error.code)),
    }
}

pub(crate) fn malformed_error(error: &StreamError) -> RequestError {
    let code = match error {
        StreamError::Version(_) => ErrorCode::UnsupportedVersion,
        _ => ErrorCode::InvalidRequest,
    };
    RequestError::new(code, error.to_string())
}

/// Returns the error for a message that did not arrive completely in time.
pub(crate) fn read_timeout_error(what: &str) -> RequestError {
    RequestError::new(
        ErrorCode::TimedOut,
        format!("{what} did not come within {:?}", limits::MESSAGE_TIME_MAX),
    )
}
