//! One connection to a broker that speaks Kafka's protocol.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use kafka_protocol::messages::{ApiVersionsRequest, RequestHeader};
use kafka_protocol::protocol::{Decodable, Encodable};
use quire_base::names;
use quire_protocol::{CollectBTree, limits};
use rustls::ClientConfig;
use rustls_pki_types::CertificateDer;
use tokio::time::{Instant, sleep_until, timeout};

use super::stream::Stream;
use super::{Call, ClientError, Login, Stage, printable, schema};

/// Requests up to this size are sent before the first response is read. They fit the sockets' buffers, so both sides cannot block.
const PIPELINE_BYTES: usize = 16 * 1024;
/// Room for the length and the header of a request.
const HEADER_BYTES_MAX: usize = 32;
/// The part of an oversized batch that is kept. It includes the batch's header.
const OVERSIZED_BYTES_KEPT: usize = 1024;

/// After a request fails or is cancelled, all later ones fail.
pub struct Client {
    stream: Stream,
    /// The broker's versions, by API key.
    versions: BTreeMap<i16, RangeInclusive<i16>>,
    /// The correlation ids of the last request and of the last whole response.
    sent: i32,
    received: i32,
    throttled_until: Instant,
    /// When to log in again, if the broker limits the session.
    renewal: Option<(Instant, Login)>,
}

#[derive(Debug, Clone, Copy)]
pub struct ResponseLimits {
    /// How long the request allows the broker to wait.
    pub wait: Duration,
    pub bytes_max: usize,
    /// For a fetch: a response may be longer by one batch. One above [`limits::BATCH_BYTES_MAX`] may be cut to its first bytes.
    pub has_batches: bool,
}

/// The event that has ended [`Client::advance`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    RequestWritten,
    ResponseBegan,
}

impl ResponseLimits {
    pub const DEFAULT: ResponseLimits = ResponseLimits {
        wait: Duration::ZERO,
        bytes_max: limits::SOURCE_RESPONSE_BYTES_MAX,
        has_batches: false,
    };
    pub(super) const HANDSHAKE: ResponseLimits =
        ResponseLimits { bytes_max: 64 * 1024, ..ResponseLimits::DEFAULT };
}

impl Client {
    /// Connects, requests the broker's versions, and logs in.
    pub async fn connect(
        host: &str,
        port: u16,
        tls: Option<Arc<ClientConfig>>,
        login: Option<Login>,
    ) -> Result<Client, ClientError> {
        // The lookup has its own time limit.
        names::resolve(host, port).await.map_err(ClientError::Connect)?;
        let connecting = async { Client::start(Stream::connect(host, port, tls).await?, login).await };
        timeout(limits::HELLO_TIME_MAX, connecting).await.map_err(|_| ClientError::Timeout)?
    }

    pub(super) async fn start(stream: Stream, login: Option<Login>) -> Result<Client, ClientError> {
        let mut client = Client {
            stream,
            versions: BTreeMap::new(),
            sent: 0,
            received: 0,
            throttled_until: Instant::now(),
            renewal: None,
        };
        let response =
            match client.exchange(&ApiVersionsRequest::default(), 0, ResponseLimits::HANDSHAKE).await {
                Err(ClientError::Invalid(..)) => return Err(ClientError::NotKafka),
                response => response?,
            };
        client.versions = response
            .api_keys
            .iter()
            .map(|api| (api.api_key, api.min_version..=api.max_version))
            .collect_map();
        client.stream.stage = Stage::Anonymous;
        if let Some(login) = login {
            client.log_in(login).await?;
        }
        Ok(client)
    }

    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.stream.certificates
    }

    /// Returns the highest version of a request that both sides support.
    pub fn version<Q: Call>(&self) -> Result<i16, ClientError> {
        let version = self
            .versions
            .get(&Q::KEY)
            .and_then(|theirs| Q::SENT_VERSIONS.rev().find(|ours| theirs.contains(ours)));
        version.ok_or(ClientError::Unsupported(Q::NAME))
    }

    pub async fn call<Q: Call>(&mut self, request: Q) -> Result<Q::Response, ClientError> {
        self.call_with(&request, self.version::<Q>()?, ResponseLimits::DEFAULT).await
    }

    pub async fn call_with<Q: Call>(
        &mut self,
        request: &Q,
        version: i16,
        limits: ResponseLimits,
    ) -> Result<Q::Response, ClientError> {
        self.wait_until_ready().await?;
        self.exchange(request, version, limits).await
    }

    /// Pipelines requests, and returns one response for each. The responses share one limit of their size.
    pub async fn call_all<Q: Call>(
        &mut self,
        requests: &[Q],
        version: i16,
    ) -> Result<Vec<Q::Response>, ClientError> {
        let mut responses = Vec::new();
        let mut limits = ResponseLimits::DEFAULT;
        while responses.len() < requests.len() {
            self.wait_until_ready().await?;
            self.send(&requests[responses.len()..], version).await?;
            while self.received != self.sent {
                responses.push(self.receive::<Q>(version, &mut limits).await?);
            }
        }
        Ok(responses)
    }

    /// Queues a request without waiting for earlier responses. [`Client::advance`] writes it, and [`Client::next_response`] returns
    /// the responses in order. It fails while [`Client::is_writing`].
    pub async fn submit<Q: Call>(&mut self, request: &Q, version: i16) -> Result<(), ClientError> {
        if self.is_writing() {
            return Err(ClientError::Unfinished);
        }
        if self.received == self.sent {
            self.wait_until_ready().await?;
        }
        self.stream.queued = Some(self.encode(std::slice::from_ref(request), version)?.into());
        Ok(())
    }

    /// Whether the socket has yet to take a part of the last request of [`Client::submit`].
    pub fn is_writing(&self) -> bool {
        self.stream.queued.is_some()
    }

    /// Sends a request that gets no response, such as a Produce request with `acks=0`.
    pub async fn send_unanswered<Q: Call>(&mut self, request: &Q, version: i16) -> Result<(), ClientError> {
        self.wait_until_ready().await?;
        self.send(std::slice::from_ref(request), version).await?;
        self.received = self.sent;
        Ok(())
    }

    /// Writes the submitted request until the socket has taken it, or a response begins to arrive. A broker that is busy or throttles
    /// stops reading, and its earlier responses must not wait for that. It has no deadline. Cancel safe.
    pub async fn advance(&mut self) -> Result<Progress, ClientError> {
        self.stream.advance().await
    }

    /// Reads the response to the oldest request of [`Client::submit`].
    pub async fn next_response<Q: Call>(&mut self, version: i16) -> Result<Q::Response, ClientError> {
        let mut limits = ResponseLimits::DEFAULT;
        self.receive::<Q>(version, &mut limits).await
    }

    /// Whether the session must be renewed. That happens only while no response is outstanding.
    pub fn is_renewal_due(&self) -> bool {
        self.renewal.as_ref().is_some_and(|(due, _)| *due <= Instant::now())
    }

    /// Sends a request at once, and reads its response.
    pub(super) async fn exchange<Q: Call>(
        &mut self,
        request: &Q,
        version: i16,
        mut limits: ResponseLimits,
    ) -> Result<Q::Response, ClientError> {
        self.send(std::slice::from_ref(request), version).await?;
        self.receive::<Q>(version, &mut limits).await
    }

    async fn wait_until_ready(&mut self) -> Result<(), ClientError> {
        if self.received != self.sent || self.is_writing() || self.stream.stage == Stage::Login {
            return Err(ClientError::Unfinished);
        }
        // Even an expired timer waits for the next tick.
        if self.throttled_until > Instant::now() {
            sleep_until(self.throttled_until).await;
        }
        match self.renewal.take_if(|(due, _)| *due <= Instant::now()) {
            Some((_, login)) => Box::pin(self.log_in(login)).await,
            None => Ok(()),
        }
    }

    async fn log_in(&mut self, login: Login) -> Result<(), ClientError> {
        self.stream.stage = Stage::Login;
        self.renewal = login.run(self).await?.map(|after| (Instant::now() + after, login));
        self.stream.stage = Stage::Established;
        Ok(())
    }

    /// Sends the first request, and as many more as fit [`PIPELINE_BYTES`].
    async fn send<Q: Call>(&mut self, requests: &[Q], version: i16) -> Result<(), ClientError> {
        let bytes = self.encode(requests, version)?;
        self.stream.write(&bytes).await
    }

    /// Encodes the requests of [`Client::send`], and counts them as sent.
    fn encode<Q: Call>(&mut self, requests: &[Q], version: i16) -> Result<Vec<u8>, ClientError> {
        let mut bytes = Vec::new();
        for request in requests {
            let start = bytes.len();
            let id = self.sent.wrapping_add(1);
            let header = RequestHeader::default()
                .with_request_api_key(Q::KEY)
                .with_request_api_version(version)
                .with_correlation_id(id)
                .with_client_id(Some(super::standby::CLIENT_ID.into()));
            bytes.reserve(HEADER_BYTES_MAX + request.compute_size(version).unwrap_or(0));
            bytes.put_u32(0);
            let encoded = header
                .encode(&mut bytes, Q::header_version(version))
                .and_then(|()| request.encode(&mut bytes, version));
            encoded.map_err(|error| ClientError::Encode(Q::NAME, error.to_string()))?;
            if start > 0 && bytes.len() > PIPELINE_BYTES {
                bytes.truncate(start);
                break;
            }
            let len = bytes.len() - start - size_of::<u32>();
            (&mut bytes[start..]).put_u32(len as u32);
            self.sent = id;
        }
        Ok(bytes)
    }

    /// Reads the next response, and subtracts its size from `left`.
    async fn receive<Q: Call>(
        &mut self,
        version: i16,
        left: &mut ResponseLimits,
    ) -> Result<Q::Response, ClientError> {
        let body =
            self.read_checked(&ResponseKind { name: Q::NAME, schema: Q::RESPONSE, version }, *left).await?;
        left.bytes_max = left.bytes_max.saturating_sub(body.len());
        let response = Q::Response::decode(&mut body.freeze(), version)
            .map_err(|error| ClientError::Invalid(Q::NAME, printable(&error.to_string())))?;
        let throttle_time = Duration::from_millis(Q::throttle_time_ms(&response).max(0) as u64);
        self.throttled_until = Instant::now() + throttle_time.min(limits::SOURCE_THROTTLE_TIME_MAX);
        self.received = self.received.wrapping_add(1);
        if self.stream.stage == Stage::Anonymous {
            self.stream.stage = Stage::Established;
        }
        Ok(response)
    }

    async fn read_checked(
        &mut self,
        kind: &ResponseKind,
        limits: ResponseLimits,
    ) -> Result<BytesMut, ClientError> {
        let wait = limits.wait + self.throttled_until.saturating_duration_since(Instant::now());
        let len = self.stream.read_length(wait).await?;
        let time = limits::SOURCE_SILENCE_MAX
            + Duration::from_secs((len / limits::SOURCE_BYTES_PER_SECOND_MIN) as u64);
        let body =
            timeout(time, self.read_body(kind, len, limits)).await.map_err(|_| ClientError::Timeout)??;
        schema::check_response(kind.schema, kind.version, body)
            .map_err(|error| kind.invalid(format!("its field {} is malformed or too large", error.field)))
    }

    /// Reads a response of `len` bytes, and returns it without its header.
    async fn read_body(
        &mut self,
        kind: &ResponseKind,
        len: usize,
        limits: ResponseLimits,
    ) -> Result<BytesMut, ClientError> {
        let too_long = || kind.invalid(format!("it has {len} bytes, and the limit is {}", limits.bytes_max));
        let first_len = match len.saturating_sub(limits.bytes_max) {
            0 => len,
            _ if !limits.has_batches => return Err(too_long()),
            1..=limits::BATCH_BYTES_MAX => len,
            _ => limits.bytes_max + OVERSIZED_BYTES_KEPT,
        };
        let mut body = BytesMut::new();
        self.stream.read(&mut body, first_len).await?;
        let is_flexible = kind.version >= kind.schema.flexible_from;
        let is_next = body.try_get_i32() == Ok(self.received.wrapping_add(1));
        let tags_len = if is_flexible { schema::tags_len(&body) } else { Some(0) };
        body.advance(
            tags_len
                .filter(|_| is_next)
                .ok_or_else(|| kind.invalid("its header does not match the request".to_owned()))?,
        );
        if first_len == len {
            return Ok(body);
        }
        // A broker sends the first batch whole, whatever the request's limits are. Most of it is discarded as it arrives.
        let cut = schema::find_cut_bytes(kind.schema, kind.version, &body);
        let (length_at, batch_len) =
            cut.filter(|(_, len)| *len > limits::BATCH_BYTES_MAX).ok_or_else(too_long)?;
        let arrived = &body[length_at.end..];
        let kept = &arrived[..arrived.len().min(OVERSIZED_BYTES_KEPT)];
        let skipped = batch_len - arrived.len();
        let rest = (len - first_len)
            .checked_sub(skipped)
            .filter(|rest| *rest <= limits.bytes_max)
            .ok_or_else(too_long)?;
        let mut shortened = BytesMut::from(&body[..length_at.start]);
        match is_flexible {
            true => schema::put_varint(&mut shortened, kept.len() as u32 + 1),
            false => shortened.put_u32(kept.len() as u32),
        }
        shortened.put_slice(kept);
        self.stream.skip(skipped).await?;
        self.stream.read(&mut shortened, rest).await?;
        Ok(shortened)
    }
}

/// The expected response as a value, so that the code that reads it is compiled only once.
struct ResponseKind {
    name: &'static str,
    schema: &'static schema::Schema,
    version: i16,
}

impl ResponseKind {
    fn invalid(&self, why: String) -> ClientError {
        ClientError::Invalid(self.name, why)
    }
}
