//! The client's end of a connection: its handshake, and the task that owns the socket.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::future::select;
use h2::client::ResponseFuture;
use h2::{Ping, PingPong};
use http::{Method, Request, Uri};
use quinn::{ApplicationClose, ConnectionError};
use quire_protocol::limits;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::{oneshot, watch};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::coalescing::{Coalescing, Flusher};
use super::connection::{Connection, ConnectionEnd, ConnectionState, Side, TaskGuard};
use super::diverted::DivertErrors;
use super::receipts::WithReceipts;
use super::socket::{Activity, Socket, TLS_BUFFER_BYTES};
use super::stream::Payload;
use super::{
    Endpoint, FRAME_BYTES_MAX, HEADERS_BYTES_MAX, Settings, close_notice, handshake_error, http_error,
    other_protocol_error, socket_error,
};

impl Endpoint {
    /// Performs the client's handshake. The broker checks the client's certificate afterwards, and closes the connection to reject it.
    ///
    /// # Errors
    /// If the handshake fails, or the server agrees to none of the protocols in `tls`.
    pub async fn connect(
        &self,
        stream: TcpStream,
        tls: Arc<rustls::ClientConfig>,
        name: ServerName<'static>,
        settings: Settings,
    ) -> Result<crate::Connection, ConnectionError> {
        let remote = stream.peer_addr().map_err(|error| handshake_error(&error))?;
        let (socket, activity) = Socket::new(stream);
        let tls = TlsConnector::from(tls).connect(name, socket).await;
        let mut tls = tls.map_err(|error| handshake_error(&error))?;
        let session = tls.get_mut().1;
        session.set_buffer_limit(Some(TLS_BUFFER_BYTES));
        let Some(protocol) = session.alpn_protocol().map(<[u8]>::to_vec) else {
            return Err(other_protocol_error("the server chose no protocol"));
        };
        let certificates = session.peer_certificates().unwrap_or_default().to_vec();
        let (tls, flusher) = Coalescing::new(tls);
        let tls = WithReceipts::new(tls, Arc::clone(&activity), settings.idle_timeout);
        let (tls, read_error) = DivertErrors::new(tls);
        let handshake = configure_http2(settings).handshake(tls).await;
        let (mut requests, http) = handshake.map_err(|error| http_error(&error))?;
        let (close_notice, _) =
            requests.send_request(build_stream_request(), true).map_err(|error| http_error(&error))?;
        let state = ConnectionState::new(Side::Client(requests), remote, certificates, protocol, activity);
        let task = ClientTask {
            state: TaskGuard(Arc::clone(&state)),
            http,
            flusher,
            close_notice,
            read_error,
            closing: self.closing.subscribe(),
        };
        tokio::spawn(task.run(settings.idle_timeout));
        Ok(crate::Connection::Tcp(Connection::new(state)))
    }
}

/// Returns the request that opens a stream. All are the same, so HTTP/2 encodes each in a few bytes.
pub(super) fn build_stream_request() -> Request<()> {
    let mut request = Request::new(());
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_static("https://quire/");
    request
}

fn configure_http2(settings: Settings) -> h2::client::Builder {
    let mut builder = h2::client::Builder::new();
    builder
        .initial_window_size(settings.stream_window_bytes)
        .initial_connection_window_size(settings.connection_window_bytes)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .max_send_buffer_size(limits::SEND_WINDOW_BYTES_MIN as usize)
        .initial_max_send_streams(limits::STREAMS_BEFORE_HELLO as usize)
        .max_concurrent_reset_streams(limits::STREAMS_MAX as usize)
        .enable_push(false)
        // These two guard against hostile peers. A broker is authenticated, and sends many small acknowledgements.
        .max_local_error_reset_streams(None)
        .data_frame_budget(usize::MAX);
    builder
}

struct ClientTask {
    /// Declared first, so that the connection has its reason before dropping `http` fails the streams.
    state: TaskGuard,
    http: h2::client::Connection<DivertErrors<WithReceipts<Coalescing<TlsStream<Socket>>>>, Payload>,
    flusher: Flusher<TlsStream<Socket>>,
    close_notice: ResponseFuture,
    read_error: oneshot::Receiver<io::Error>,
    closing: watch::Receiver<Option<ApplicationClose>>,
}

impl ClientTask {
    async fn run(mut self, idle_timeout: Duration) {
        let pings = self.http.ping_pong().expect("it is taken once");
        let mut http = poll_fn(|context| {
            let ended = Pin::new(&mut self.http).poll(context);
            // Write errors are dropped, as in `DivertErrors`.
            let _ = self.flusher.drive(context);
            ended
        });
        let transfer = poll_fn(|context| {
            let ended = Pin::new(&mut http).poll(context);
            // The close notice is checked first, because it has the broker's reason and the socket's end has none.
            if let Poll::Ready(response) = Pin::new(&mut self.close_notice).poll(context) {
                return Poll::Ready(
                    match response.map(|response| close_notice::decode(response.headers())) {
                        Ok(Some(notice)) => ConnectionError::ApplicationClosed(notice),
                        Ok(None) => other_protocol_error("the server responded like a web server"),
                        Err(error) => http_error(&error),
                    },
                );
            }
            if let Poll::Ready(Ok(error)) = Pin::new(&mut self.read_error).poll(context) {
                return Poll::Ready(socket_error(&error));
            }
            ended.map(|ended| ended.map_or_else(|error| http_error(&error), |()| ConnectionError::Reset))
        });
        let state = &self.state.0;
        let error = tokio::select! {
            biased;
            error = transfer => error,
            () = state.wait_for_close(&mut self.closing) => ConnectionError::LocallyClosed,
            () = state.activity.wait_for_silence(idle_timeout) => ConnectionError::TimedOut,
            never = ping_forever(pings, &state.activity, crate::keep_alive_interval(idle_timeout)) => never,
        };
        let is_closed_here = error == ConnectionError::LocallyClosed;
        state.end(ConnectionEnd::Lost(error));
        if is_closed_here {
            // Resets the first stream. The broker then closes the socket.
            drop(self.close_notice);
            let hung_up = select(http, &mut self.read_error);
            let _ = tokio::time::timeout(limits::CLIENT_CLOSE_TIME_MAX, hung_up).await;
        }
    }
}

/// Pings only a silent broker. A broker that sends data gets receipts, and h2 would not read them while a ping's response waits for
/// room in the socket.
async fn ping_forever<T>(mut pings: PingPong, activity: &Activity, interval: Duration) -> T {
    loop {
        tokio::time::sleep(interval).await;
        activity.wait_for_silence(interval).await;
        // h2 allows one ping at a time: `send_ping` fails until the previous response has been collected.
        let _ = pings.poll_pong(&mut Context::from_waker(Waker::noop()));
        let _ = pings.send_ping(Ping::opaque());
    }
}
