//! The broker's end of a connection: its handshake, and the task that owns the socket.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use h2::Reason;
use h2::server::SendResponse;
use quinn::{ApplicationClose, ConnectionError};
use quire_protocol::limits;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, Semaphore, mpsc, watch};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::coalescing::{Coalescing, Flusher};
use super::connection::{Connection, ConnectionEnd, ConnectionState, IncomingStream, Side, TaskGuard};
use super::inbox::{self, InboxFiller};
use super::receipts::WithReceipts;
use super::socket::{Socket, TLS_BUFFER_BYTES};
use super::stream::Payload;
use super::{
    Endpoint, FRAME_BYTES_MAX, HEADERS_BYTES_MAX, Settings, close_notice, handshake_error, http_error,
    other_protocol_error, socket_error,
};

/// How long the broker waits for a client to read its last message and hang up. Closing a socket with unread data resets it, and
/// some systems then discard what the client has not read yet.
const LINGER_MAX: Duration = Duration::from_secs(1);
/// h2 charges each unread frame for the bytes by which it is shorter than 256, and closes a connection that exceeds its budget.
/// It can read a whole window before the inboxes are filled. A window of the smallest batches is charged less than three times its size.
const SMALL_FRAME_BUDGET_WINDOWS: usize = 3;

impl Endpoint {
    /// Performs the broker's handshake. The caller bounds its time.
    ///
    /// # Errors
    /// If the handshake fails, or the client offers none of the protocols in `tls`.
    pub async fn accept(
        &self,
        stream: TcpStream,
        tls: Arc<rustls::ServerConfig>,
        settings: Settings,
    ) -> Result<crate::Connection, ConnectionError> {
        let remote = stream.peer_addr().map_err(|error| handshake_error(&error))?;
        let (socket, activity) = Socket::new(stream);
        let mut tls = match TlsAcceptor::from(tls).accept(socket).into_fallible().await {
            Ok(tls) => tls,
            Err((error, stream)) => {
                let _ = timeout(LINGER_MAX, wait_for_hang_up(stream)).await;
                return Err(handshake_error(&error));
            }
        };
        let session = tls.get_mut().1;
        session.set_buffer_limit(Some(TLS_BUFFER_BYTES));
        let Some(protocol) = session.alpn_protocol().map(<[u8]>::to_vec) else {
            return Err(other_protocol_error("the client offered no protocol"));
        };
        let certificates = session.peer_certificates().unwrap_or_default().to_vec();
        let (tls, mut flusher) = Coalescing::new(tls);
        let tls = WithReceipts::new(tls, Arc::clone(&activity), settings.idle_timeout);
        let handshake = flusher.drive_during(configure_http2(settings).handshake(tls)).await;
        let mut http = handshake.map_err(|error| http_error(&error))?;
        let first_request = flusher.drive_during(http.accept()).await.ok_or(ConnectionError::Reset)?;
        let (_, close_notice) = first_request.map_err(|error| http_error(&error))?;

        let (queue, incoming) = mpsc::channel(limits::STREAMS_MAX as usize);
        let streams = Arc::new(Semaphore::new(limits::STREAMS_BEFORE_HELLO as usize));
        let side = Side::Server {
            incoming: Mutex::new(incoming),
            streams,
            streams_max: limits::STREAMS_BEFORE_HELLO.into(),
        };
        let state = ConnectionState::new(side, remote, certificates, protocol, activity);
        let task = ServerTask {
            state: TaskGuard(Arc::clone(&state)),
            streams: Streams { http, flusher, inboxes: FuturesUnordered::new(), queue },
            close_notice,
            closing: self.closing.subscribe(),
        };
        tokio::spawn(task.run(settings.idle_timeout));
        Ok(crate::Connection::Tcp(Connection::new(state)))
    }
}

async fn wait_for_hang_up(mut stream: Socket) -> std::io::Result<u64> {
    stream.shutdown().await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
}

fn configure_http2(settings: Settings) -> h2::server::Builder {
    let mut builder = h2::server::Builder::new();
    builder
        .initial_window_size(settings.stream_window_bytes)
        .initial_connection_window_size(settings.connection_window_bytes)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .max_send_buffer_size(limits::SEND_WINDOW_BYTES_MIN as usize)
        // One more for the close notice.
        .max_concurrent_streams(limits::STREAMS_MAX + 1)
        // A client that stops a consumer of thousands of partitions resets all their streams at once.
        .max_pending_accept_reset_streams(limits::STREAMS_MAX as usize)
        .data_frame_budget(SMALL_FRAME_BUDGET_WINDOWS * settings.connection_window_bytes as usize);
    builder
}

struct ServerTask {
    /// Declared first, so that the connection has its reason before its streams fail.
    state: TaskGuard,
    streams: Streams,
    close_notice: SendResponse<Payload>,
    closing: watch::Receiver<Option<ApplicationClose>>,
}

struct Streams {
    http: h2::server::Connection<WithReceipts<Coalescing<TlsStream<Socket>>>, Payload>,
    flusher: Flusher<TlsStream<Socket>>,
    /// Declared after `http`, so that they find its error when they are dropped.
    inboxes: FuturesUnordered<InboxFiller>,
    queue: mpsc::Sender<IncomingStream>,
}

impl ServerTask {
    async fn run(mut self, idle_timeout: Duration) {
        let state = Arc::clone(&self.state.0);
        let error = tokio::select! {
            biased;
            () = state.wait_for_close(&mut self.closing) => ConnectionError::LocallyClosed,
            error = poll_fn(|context| self.streams.poll(context)) => error,
            _ = poll_fn(|context| self.close_notice.poll_reset(context)) => ConnectionError::Reset,
            () = state.activity.wait_for_silence(idle_timeout) => ConnectionError::TimedOut,
        };
        if let ConnectionEnd::Closed(notice) = state.end(ConnectionEnd::Lost(error)) {
            let _ = timeout(LINGER_MAX, self.send_close_notice(notice)).await;
        }
    }

    /// Sends the notice after all data that was written before, and waits until the client hangs up.
    async fn send_close_notice(&mut self, notice: &ApplicationClose) {
        let mut is_sent = false;
        poll_fn(|context| {
            // h2 can hold more frames back while the buffer has any, so the notice waits for a poll that leaves it empty throughout.
            let was_idle = self.streams.flusher.is_idle();
            let ended = self.streams.poll(context);
            if is_sent || !self.streams.flusher.is_idle() || self.state.0.activity.is_write_blocked() {
                return ended;
            }

            if was_idle {
                is_sent = true;
                let _ = self.close_notice.send_response(close_notice::encode(notice), true);
            }
            context.waker().wake_by_ref();
            ended
        })
        .await;
    }
}

impl Streams {
    /// Transfers data and queues new streams, until the connection ends.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<ConnectionError> {
        while let Poll::Ready(accepted) = self.http.poll_accept(context) {
            let (request, respond) = match accepted {
                Some(Ok(stream)) => stream,
                Some(Err(error)) => return Poll::Ready(http_error(&error)),
                None => return Poll::Ready(ConnectionError::Reset),
            };
            let (inbox, filler) = inbox::new(request.into_body());
            match self.queue.try_send((inbox, respond)) {
                Ok(()) => self.inboxes.push(filler),
                Err(full) => full.into_inner().1.send_reset(Reason::REFUSED_STREAM),
            }
        }
        while self.inboxes.poll_next_unpin(context) == Poll::Ready(Some(())) {}

        match self.flusher.drive(context) {
            Ok(()) => Poll::Pending,
            Err(error) => Poll::Ready(socket_error(&error)),
        }
    }
}
