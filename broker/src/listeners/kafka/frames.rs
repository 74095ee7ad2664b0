//! Reads requests from a connection: length, header, body.
//!
//! The first eight bytes give a request's length and API. Only then is memory acquired for the rest: Produce
//! uses the produce memory, all others the listener's own, so that no heartbeat waits for the disk. A request
//! acquires memory only when it can start, so it holds none while it is queued behind another.

use std::future::Future;

use bytes::{Buf, BufMut, BytesMut};
use quire_protocol::limits;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, timeout_at};

use super::api::{self, Api};
use super::schema;
use crate::budget::{Account, Reservation, Stalled, Upload, UploadError};

/// Length, API key and version.
const START_LEN: usize = 8;
/// The size of the length field, which the length excludes.
const LENGTH_LEN: usize = 4;

#[derive(Debug)]
pub(super) struct Request {
    pub(super) api: &'static Api,
    pub(super) version: i16,
    pub(super) correlation: i32,
    pub(super) client_id: String,
    pub(super) body: BytesMut,
    /// The memory that the request holds; `None` for a short one.
    pub(super) memory: Option<Reservation>,
}

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
pub(super) enum Close {
    #[error("the client has left")]
    Gone,
    /// The broker closes the connection for this reason.
    #[error("{0}")]
    Rejected(String),
}

impl From<std::io::Error> for Close {
    fn from(_: std::io::Error) -> Close {
        Close::Gone
    }
}

impl From<Stalled> for Close {
    fn from(stalled: Stalled) -> Close {
        Close::rejected(stalled.to_string())
    }
}

impl From<UploadError> for Close {
    fn from(error: UploadError) -> Close {
        match error {
            UploadError::Gone => Close::Gone,
            error => Close::rejected(error.to_string()),
        }
    }
}

impl Close {
    pub(super) fn rejected(why: impl Into<String>) -> Close {
        Close::Rejected(why.into())
    }
}

/// The memory budgets that requests are received into.
pub(super) struct RequestMemory<'a> {
    /// A client that may not produce gets none of the memory that producers share.
    pub(super) may_produce: &'a (dyn Fn() -> bool + Sync),
    /// For Produce requests.
    pub(super) records: &'a Account,
    /// The maximum length of a Produce request (bytes).
    pub(super) records_bytes_max: usize,
    /// For all other requests.
    pub(super) control: &'a Account,
}

pub(super) struct RequestReader<'a> {
    budget: RequestMemory<'a>,
    start: [u8; START_LEN],
    filled: usize,
    /// The deadline for the current request to arrive completely.
    due: Option<Instant>,
    rest: Option<PartialRequest>,
}

/// A request whose first eight bytes have arrived.
struct PartialRequest {
    api: &'static Api,
    version: i16,
    body: Body,
}

enum Body {
    /// No longer than `HELLO_BYTES_MAX`, so it needs no memory budget.
    Short {
        bytes: BytesMut,
        len: usize,
    },
    /// Acquires memory once the request can start.
    Announced {
        account: Account,
        len: usize,
    },
    Arriving(Upload),
}

impl<'a> RequestReader<'a> {
    pub(super) fn new(budget: RequestMemory<'a>) -> RequestReader<'a> {
        RequestReader { budget, start: [0; START_LEN], filled: 0, due: None, rest: None }
    }

    /// Reads the next request. Calls `can_start` before acquiring memory for it; if that returns `false`,
    /// this never returns. Cancel-safe.
    pub(super) async fn next(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
        can_start: impl FnOnce(&Api) -> bool,
    ) -> Result<Request, Close> {
        if self.due.is_none() {
            self.filled = read(from.read(&mut self.start)).await?;
            self.due = Some(Instant::now() + limits::MESSAGE_TIME_MAX);
        }
        while self.filled < START_LEN {
            self.filled += in_time(self.due, from.read(&mut self.start[self.filled..])).await?;
        }
        let request = self.receive(from, can_start).await?;
        (self.filled, self.due) = (0, None);
        Ok(request)
    }

    async fn receive(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
        can_start: impl FnOnce(&Api) -> bool,
    ) -> Result<Request, Close> {
        let rest = match &mut self.rest {
            Some(rest) => rest,
            None => self.rest.insert(start_request(&self.budget, &self.start)?),
        };
        if let Body::Announced { account, len } = &rest.body {
            if !can_start(rest.api) {
                return std::future::pending().await;
            }
            rest.body = Body::Arriving(Upload::new(account, *len, None));
        }
        match &mut rest.body {
            Body::Short { bytes, len } => {
                while bytes.len() < *len {
                    let missing = *len - bytes.len();
                    in_time(self.due, from.read_buf(&mut (&mut *bytes).limit(missing))).await?;
                }
            }
            Body::Arriving(upload) => upload.receive(from).await?,
            Body::Announced { .. } => {}
        }
        match self.rest.take() {
            Some(PartialRequest { api, version, body: Body::Short { bytes, .. } }) => {
                parse(api, version, bytes, None)
            }
            Some(PartialRequest { api, version, body: Body::Arriving(upload) }) => {
                let (bytes, memory) = upload.finish();
                parse(api, version, bytes, Some(memory))
            }
            _ => unreachable!("its body was received"),
        }
    }
}

async fn in_time(
    due: Option<Instant>,
    reading: impl Future<Output = std::io::Result<usize>>,
) -> Result<usize, Close> {
    let received = timeout_at(due.unwrap_or_else(Instant::now), read(reading)).await;
    received.map_err(|_| Close::rejected("a request took too long to arrive"))?
}

async fn read(reading: impl Future<Output = std::io::Result<usize>>) -> Result<usize, Close> {
    match reading.await {
        Ok(0) | Err(_) => Err(Close::Gone),
        Ok(count) => Ok(count),
    }
}

/// Validates a request's first bytes and chooses its memory budget.
fn start_request(budget: &RequestMemory<'_>, start: &[u8; START_LEN]) -> Result<PartialRequest, Close> {
    let mut fields = &start[..];
    let (length, key, version) = (fields.get_i32(), fields.get_i16(), fields.get_i16());
    check_protocol(start)?;
    let Some(api) = api::find(key) else {
        return Err(Close::rejected(format!("the client sent a request with the unknown API key {key}")));
    };
    let (memory, max) = match key == api::PRODUCE && (budget.may_produce)() {
        true => (budget.records, budget.records_bytes_max),
        false => (budget.control, limits::RPC_BYTES_MAX),
    };
    let len = usize::try_from(length).ok().and_then(|length| length.checked_sub(START_LEN - LENGTH_LEN));
    let Some(len) = len.filter(|len| *len <= max) else {
        return Err(Close::rejected(format!(
            "a {} request of {length} bytes; at most {max} are allowed",
            api.name
        )));
    };
    // Short requests need no budget, except Produce, whose batches carry their memory permit to the shard.
    let body = match key == api::PRODUCE || len > limits::HELLO_BYTES_MAX {
        true => Body::Announced { account: memory.clone(), len },
        false => Body::Short { bytes: BytesMut::with_capacity(len), len },
    };
    Ok(PartialRequest { api, version, body })
}

/// Rejects a client that speaks TLS or HTTP on this port, by its first bytes.
pub(super) fn check_protocol(start: &[u8]) -> Result<(), Close> {
    match start.first_chunk::<4>() {
        Some([0x16, 3, ..]) => Err(Close::rejected(
            "this listener has no TLS: set security.protocol to PLAINTEXT or SASL_PLAINTEXT",
        )),
        Some(b"GET " | b"POST" | b"HEAD") => {
            Err(Close::rejected("this is a port for Kafka's protocol, and the client speaks HTTP"))
        }
        _ => Ok(()),
    }
}

/// Reads the rest of the header.
pub(super) fn parse(
    api: &'static Api,
    version: i16,
    mut body: BytesMut,
    memory: Option<Reservation>,
) -> Result<Request, Close> {
    let short = || Close::rejected(format!("the client sent a {} request that ends in its header", api.name));
    let correlation = body.try_get_i32().map_err(|_| short())?;
    if !api.is_served(version) {
        // An ApiVersions request may have a version whose header this broker cannot parse.
        let client_id = String::new();
        return Ok(Request { api, version, correlation, client_id, body, memory });
    }
    let length = body.try_get_i16().map_err(|_| short())?;
    let length = usize::try_from(length).unwrap_or(0);
    if length > body.len() {
        return Err(short());
    }
    let client_id = client_id(&body.split_to(length));
    if version >= api.schema.flexible_from {
        let tags = schema::tags_len(&body).ok_or_else(short)?;
        body.advance(tags);
    }
    Ok(Request { api, version, correlation, client_id, body, memory })
}

/// Sanitizes a client id for display: truncates it and replaces control characters.
fn client_id(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(limits::CLIENT_ID_BYTES_MAX)]);
    // Replacement characters are longer than the bytes that they replace.
    text[..text.floor_char_boundary(limits::CLIENT_ID_BYTES_MAX)].replace(char::is_control, "?")
}
