//! Reads requests from a connection: length, header, body.
//!
//! The first eight bytes give a request's length and API. Only then is memory acquired for the rest: Produce
//! uses the produce memory, all others the listener's own, so that no heartbeat waits for the disk. A request
//! acquires memory only when it can start, so it holds none while it is queued behind another.
//!
//! A long Produce request is *streamed*: this file reads it up to its client id, and `produce/streamed.rs` reads the rest.

use std::future::Future;
use std::sync::Arc;

use bytes::{Buf, BufMut, BytesMut};
use quire_base::budget::{Account, Reservation, Stalled, Upload, UploadError};
use quire_handlers::throttle::sanitize_client_id;
use quire_kafka::schema;
use quire_protocol::limits;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, sleep_until};

use super::api::{self, Api};

/// Length, API key and version.
const REQUEST_PREFIX_LEN: usize = 8;
/// The size of the length field, which the length excludes.
const LENGTH_LEN: usize = 4;
/// The correlation id and the length of the client id.
const HEADER_START_LEN: usize = 6;

#[derive(Debug)]
pub(super) struct Request {
    pub(super) api: &'static Api,
    pub(super) version: i16,
    pub(super) correlation: i32,
    pub(super) client_id: Arc<str>,
    pub(super) body: BytesMut,
    /// The memory that the request holds; `None` for a short one.
    pub(super) memory: Option<Reservation>,
    /// The bytes of a streamed request that are still in the socket.
    pub(super) unread: usize,
}

impl Request {
    pub(super) fn is_streamed(&self) -> bool {
        self.unread > 0
    }

    pub(super) fn body_len(&self) -> usize {
        self.body.len() + self.unread
    }
}

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
pub(super) enum CloseReason {
    #[error("the client has left")]
    Gone,
    /// The broker closes the connection for this reason.
    #[error("{0}")]
    Rejected(String),
}

impl From<std::io::Error> for CloseReason {
    fn from(_: std::io::Error) -> CloseReason {
        CloseReason::Gone
    }
}

impl From<Stalled> for CloseReason {
    fn from(stalled: Stalled) -> CloseReason {
        CloseReason::rejected(stalled.to_string())
    }
}

impl From<UploadError> for CloseReason {
    fn from(error: UploadError) -> CloseReason {
        match error {
            UploadError::Gone => CloseReason::Gone,
            error => CloseReason::rejected(error.to_string()),
        }
    }
}

impl CloseReason {
    pub(super) fn rejected(why: impl Into<String>) -> CloseReason {
        CloseReason::Rejected(why.into())
    }
}

/// The memory budgets that requests are received into.
pub(super) struct RequestMemory<'a> {
    /// A client that may not produce gets none of the memory that producers share.
    pub(super) may_produce: &'a (dyn Fn() -> bool + Sync),
    /// The memory budget for Produce requests.
    pub(super) records: &'a Account,
    /// The memory budget for all requests other than Produce.
    pub(super) control: &'a Account,
}

pub(super) struct RequestReader<'a> {
    budget: RequestMemory<'a>,
    start: [u8; REQUEST_PREFIX_LEN],
    filled: usize,
    /// The deadline for the first eight bytes of the current request, and for the rest of a short one. The first wait sets it.
    due: Option<Instant>,
    rest: Option<PartialRequest>,
    /// The client id of the previous request.
    client_id: Arc<str>,
}

/// A request whose first eight bytes have arrived.
struct PartialRequest {
    api: &'static Api,
    version: i16,
    body: RequestBody,
}

enum RequestBody {
    /// No longer than `HELLO_BYTES_MAX`, so it needs no memory budget.
    Short {
        bytes: BytesMut,
        len: usize,
    },
    /// Acquires memory once the request can start.
    Announced {
        /// `None` if the request will be streamed.
        account: Option<Account>,
        len: usize,
    },
    Arriving(Upload),
    Streamed {
        header: BytesMut,
        len: usize,
    },
}

impl<'a> RequestReader<'a> {
    pub(super) fn new(budget: RequestMemory<'a>) -> RequestReader<'a> {
        RequestReader {
            budget,
            start: [0; REQUEST_PREFIX_LEN],
            filled: 0,
            due: None,
            rest: None,
            client_id: Arc::default(),
        }
    }

    /// Returns whether a part of the next request has arrived.
    pub(super) fn is_receiving(&self) -> bool {
        self.filled > 0
    }

    /// Reads the next request. Calls `can_start` before acquiring memory for it; if that returns `false`,
    /// this never returns. Cancel-safe.
    pub(super) async fn next(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
        can_start: impl FnOnce(&Api) -> bool,
    ) -> Result<Request, CloseReason> {
        if self.filled == 0 {
            self.filled = read_or_close(from.read(&mut self.start)).await?;
        }
        while self.filled < REQUEST_PREFIX_LEN {
            self.filled +=
                read_before_deadline(&mut self.due, from.read(&mut self.start[self.filled..])).await?;
        }
        self.receive_rest(from, can_start).await?;
        self.finish()
    }

    async fn receive_rest(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
        can_start: impl FnOnce(&Api) -> bool,
    ) -> Result<(), CloseReason> {
        let rest = match &mut self.rest {
            Some(rest) => rest,
            None => self.rest.insert(start_request(&self.budget, &self.start)?),
        };
        if let RequestBody::Announced { account, len } = &rest.body {
            if !can_start(rest.api) {
                return std::future::pending().await;
            }
            rest.body = match account {
                Some(account) => RequestBody::Arriving(Upload::new(account, *len, None)),
                None => {
                    self.due = None;
                    RequestBody::Streamed { header: BytesMut::new(), len: *len }
                }
            };
        }
        match &mut rest.body {
            RequestBody::Short { bytes, len } => fill(bytes, *len, from, &mut self.due).await?,
            RequestBody::Streamed { header, .. } => {
                fill(header, HEADER_START_LEN, from, &mut self.due).await?;
                let client_id_len = (&header[size_of::<i32>()..]).get_i16().max(0) as usize;
                fill(header, HEADER_START_LEN + client_id_len, from, &mut self.due).await?;
            }
            RequestBody::Arriving(upload) => upload.receive(from).await?,
            RequestBody::Announced { .. } => {}
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<Request, CloseReason> {
        self.filled = 0;
        self.due = None;
        match self.rest.take() {
            Some(PartialRequest { api, version, body: RequestBody::Short { bytes, .. } }) => {
                parse_header(api, version, bytes, None, &mut self.client_id)
            }
            Some(PartialRequest { api, version, body: RequestBody::Arriving(upload) }) => {
                let (bytes, memory) = upload.finish();
                parse_header(api, version, bytes, Some(memory), &mut self.client_id)
            }
            Some(PartialRequest { api, version, body: RequestBody::Streamed { header, len } }) => {
                Ok(Request {
                    api,
                    version,
                    correlation: (&header[..]).get_i32(),
                    client_id: sanitize_client_id(&header[HEADER_START_LEN..]).into(),
                    body: BytesMut::new(),
                    memory: None,
                    unread: len - header.len(),
                })
            }
            _ => unreachable!("its body was received"),
        }
    }
}

/// Reads until `bytes` has at least this length, and not beyond it. Cancel-safe.
async fn fill(
    bytes: &mut BytesMut,
    len: usize,
    from: &mut (impl AsyncRead + Unpin),
    due: &mut Option<Instant>,
) -> Result<(), CloseReason> {
    while bytes.len() < len {
        let missing = len - bytes.len();
        read_before_deadline(due, from.read_buf(&mut (&mut *bytes).limit(missing))).await?;
    }
    Ok(())
}

async fn read_before_deadline(
    due: &mut Option<Instant>,
    reading: impl Future<Output = std::io::Result<usize>>,
) -> Result<usize, CloseReason> {
    let timeout = async {
        let due = *due.get_or_insert_with(|| Instant::now() + limits::MESSAGE_TIME_MAX);
        sleep_until(due).await;
    };
    tokio::select! {
        biased;
        count = read_or_close(reading) => count,
        () = timeout => Err(CloseReason::rejected("a request took too long to arrive")),
    }
}

async fn read_or_close(reading: impl Future<Output = std::io::Result<usize>>) -> Result<usize, CloseReason> {
    match reading.await {
        Ok(0) | Err(_) => Err(CloseReason::Gone),
        Ok(count) => Ok(count),
    }
}

/// Validates a request's first bytes and chooses its memory budget.
fn start_request(
    budget: &RequestMemory<'_>,
    start: &[u8; REQUEST_PREFIX_LEN],
) -> Result<PartialRequest, CloseReason> {
    let mut fields = &start[..];
    let length = fields.get_i32();
    let key = fields.get_i16();
    let version = fields.get_i16();
    reject_tls_or_http(start)?;
    let Some(api) = api::find_api(key) else {
        return Err(CloseReason::rejected(format!(
            "the client sent a request with the unknown API key {key}"
        )));
    };

    let max = api.request_bytes_max();
    let len =
        usize::try_from(length).ok().and_then(|length| length.checked_sub(REQUEST_PREFIX_LEN - LENGTH_LEN));
    let Some(len) = len.filter(|len| *len <= max) else {
        return Err(CloseReason::rejected(format!(
            "a {} request of {length} bytes; at most {max} are allowed",
            api.name
        )));
    };

    let (memory, buffer_max) = match key {
        api::PRODUCE if (budget.may_produce)() => (budget.records, limits::BATCH_BYTES_MAX),
        api::PRODUCE => (budget.control, limits::RPC_BYTES_MAX),
        _ => (budget.control, max),
    };
    // Short requests need no budget, except Produce, whose batches carry their memory permit to the shard.
    let body = match key == api::PRODUCE || len > limits::HELLO_BYTES_MAX {
        true => RequestBody::Announced { account: (len <= buffer_max).then(|| memory.clone()), len },
        false => RequestBody::Short { bytes: BytesMut::with_capacity(len), len },
    };
    Ok(PartialRequest { api, version, body })
}

/// Rejects a client that speaks TLS or HTTP on this port, by its first bytes.
pub(super) fn reject_tls_or_http(start: &[u8]) -> Result<(), CloseReason> {
    match start.first_chunk::<4>() {
        Some([0x16, 3, ..]) => Err(CloseReason::rejected(
            "this listener has no TLS: set security.protocol to PLAINTEXT or SASL_PLAINTEXT",
        )),
        Some(b"GET " | b"POST" | b"HEAD") => {
            Err(CloseReason::rejected("this is a port for Kafka's protocol, and the client speaks HTTP"))
        }
        _ => Ok(()),
    }
}

/// `known_id` is the client id of the connection's previous request. Nearly every request repeats it, and then shares it.
pub(super) fn parse_header(
    api: &'static Api,
    version: i16,
    mut body: BytesMut,
    memory: Option<Reservation>,
    known_id: &mut Arc<str>,
) -> Result<Request, CloseReason> {
    let short =
        || CloseReason::rejected(format!("the client sent a {} request that ends in its header", api.name));
    let correlation = body.try_get_i32().map_err(|_| short())?;
    if !api.supports_version(version) {
        // An ApiVersions request may have a version whose header this broker cannot parse.
        let client_id = Arc::default();
        return Ok(Request { api, version, correlation, client_id, body, memory, unread: 0 });
    }
    let length = body.try_get_i16().map_err(|_| short())?;
    let length = usize::try_from(length).unwrap_or(0);
    if length > body.len() {
        return Err(short());
    }
    if *known_id.as_bytes() != body[..length] {
        *known_id = sanitize_client_id(&body[..length]).into();
    }
    let client_id = Arc::clone(known_id);
    body.advance(length);
    if version >= api.schema.flexible_from {
        let tags = schema::tags_len(&body).ok_or_else(short)?;
        body.advance(tags);
    }
    Ok(Request { api, version, correlation, client_id, body, memory, unread: 0 })
}
