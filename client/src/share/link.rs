//! The stream of a member's session at one partition leader.

use std::convert::Infallible;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quire_protocol::rpc::control::{
    OpenShareSessionRequest, ShareAcknowledgeResponse, ShareFetchResponse, ShareSessionRequest,
    ShareSettings, request, response,
};
use quire_protocol::stream::StreamKind;
use quire_protocol::{BrokerId, limits};
use quire_transport::{RecvStream, SendStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::client::Client;
use crate::connection::{Connection, encode_request};
use crate::error::Error;

/// The most bytes of batches that may follow one response: a broker's limit, and a batch that exceeds it.
const FETCHED_BYTES_MAX: usize = limits::KAFKA_FETCH_BYTES_MAX + limits::BATCH_BYTES_MAX;

/// A member with nothing to send sends an empty request this often, because a leader ends a silent session. A group's session timeout
/// can be as short as 1 s, and an idle fetch waits 500 ms.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(600);

pub(super) enum LinkEvent {
    Opened(ShareSettings),
    /// A response, and all the batches that followed it.
    Fetched(ShareFetchResponse, Bytes),
    Acknowledged(ShareAcknowledgeResponse),
    /// The last event. The broker releases the session's records.
    Failed(Error),
}

/// Dropping it ends the session. Its channels need no bounds, because the scheduler limits the requests that await a response.
pub(super) struct Link {
    requests: mpsc::UnboundedSender<ShareSessionRequest>,
    pub events: mpsc::UnboundedReceiver<LinkEvent>,
    _task: JoinSet<()>,
}

impl Link {
    pub(super) fn open(client: Client, broker: BrokerId, open: OpenShareSessionRequest) -> Link {
        let (requests, queued) = mpsc::unbounded_channel();
        let (sender, events) = mpsc::unbounded_channel();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let Err(error) = run_session(&client, broker, open, queued, &sender).await;
            let _ = sender.send(LinkEvent::Failed(error));
        });
        Link { requests, events, _task: task }
    }

    pub(super) fn send(&self, request: ShareSessionRequest) {
        // A failed task has left its error in the events.
        let _ = self.requests.send(request);
    }
}

async fn run_session(
    client: &Client,
    broker: BrokerId,
    open: OpenShareSessionRequest,
    requests: mpsc::UnboundedReceiver<ShareSessionRequest>,
    events: &mpsc::UnboundedSender<LinkEvent>,
) -> Result<Infallible, Error> {
    let connection = client.metadata().broker(broker).await?;
    let _permit = connection.acquire_consume_permit().await?;
    let (send, mut receive) = connection.open().await?;

    let first = encode_request(&StreamKind::Rpc.prefix(), request::Body::OpenShareSession(open))?;
    let reading = async {
        loop {
            let _ = events.send(read_event(&connection, &mut receive).await?);
        }
    };
    tokio::select! {
        failed = reading => failed,
        failed = write_requests(send, first, requests) => failed,
    }
}

async fn write_requests(
    mut send: SendStream,
    mut bytes: Vec<u8>,
    mut requests: mpsc::UnboundedReceiver<ShareSessionRequest>,
) -> Result<Infallible, Error> {
    while send.write_all(&bytes).await.is_ok()
        && let Some(request) = timeout(KEEP_ALIVE_INTERVAL, requests.recv())
            .await
            .unwrap_or(Some(ShareSessionRequest::default()))
    {
        bytes = encode_request(&[], request::Body::ShareSession(request))?;
    }
    // The broker has stopped the stream, and the reading half gets its reason.
    std::future::pending().await
}

async fn read_event(connection: &Connection, receive: &mut RecvStream) -> Result<LinkEvent, Error> {
    match connection.read_response(receive).await? {
        response::Body::OpenShareSession(settings) => Ok(LinkEvent::Opened(settings)),
        response::Body::ShareAcknowledge(response) => Ok(LinkEvent::Acknowledged(response)),
        response::Body::ShareFetch(response) => {
            let lengths = response.partitions.iter().flat_map(|partition| &partition.batch_lengths);
            let length: u64 = lengths.map(|length| u64::from(*length)).sum();
            if length > FETCHED_BYTES_MAX as u64 {
                return Err(
                    connection.protocol_error(format!("it announced {length} bytes of records at once"))
                );
            }

            let mut batches = BytesMut::zeroed(length as usize);
            receive.read_exact(&mut batches).await.map_err(|error| connection.stream_lost_error(error))?;
            Ok(LinkEvent::Fetched(response, batches.freeze()))
        }
        _ => Err(connection.protocol_error("unexpected response in a share session")),
    }
}
