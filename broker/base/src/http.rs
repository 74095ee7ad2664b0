//! A client for HTTP/1.1, with one connection per request. Redirects and proxies are not supported.

use std::error::Error;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::HeaderValue;
use hyper::http::request::Builder;
use hyper::{Method, Request, header};
use hyper_util::rt::TokioIo;
use quire_protocol::limits;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::tcp::race_addresses;
use crate::whole_file;

/// The limit for the head of a response.
const HEAD_BYTES_MAX: usize = 64 * 1024;

/// An `http` or `https` address without a login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Url {
    /// Whether the scheme is `https`.
    pub is_secure: bool,
    /// Host and port, as they were given.
    pub authority: String,
    host: ServerName<'static>,
    port: u16,
    /// Path and query.
    pub target: String,
}

/// A response, read to its end.
pub struct HttpResponse {
    /// The HTTP status.
    pub status: u16,
    /// The pause that the `Retry-After` header asks for.
    pub retry_after: Duration,
    /// Empty for a failure other than 404, or if the body is truncated or too long.
    pub body: Bytes,
}

impl Url {
    /// Returns `None` if the text is not such an address.
    pub fn parse(text: &str) -> Option<Url> {
        let text = text.split('#').next().filter(|text| text.bytes().all(|byte| byte.is_ascii_graphic()))?;
        let (scheme, rest) = text.split_once("://")?;
        let (is_secure, port) = match scheme.to_ascii_lowercase().as_str() {
            "http" => (false, 80),
            "https" => (true, 443),
            _ => return None,
        };
        let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
            Some((host, port)) => (host, port.parse().ok()?),
            None => (authority, port),
        };
        let host = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).ok()?;
        let target = format!("/{}", target.strip_prefix('/').unwrap_or(target));
        Some(Url { is_secure, authority: authority.to_owned(), host, port, target })
    }

    /// Returns whether the host is this machine.
    pub fn is_loopback(&self) -> bool {
        let host = self.host.to_str();
        host.eq_ignore_ascii_case("localhost")
            || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    }

    /// Starts a request to this URL, with the headers that every request has.
    pub fn build_request(&self, method: Method) -> Builder {
        Request::builder()
            .method(method)
            .uri(&self.target)
            .header(header::HOST, &self.authority)
            .header(header::USER_AGENT, concat!("quire/", env!("CARGO_PKG_VERSION")))
            .header(header::CONNECTION, "close")
    }

    /// Sends a request on a new connection. A response that is not HTTP gives [`io::ErrorKind::Unsupported`].
    /// `wait_max` limits each wait: for the addresses, the connection, the head of the response, and each further part of its body.
    pub async fn send(
        &self,
        tls: Option<Arc<ClientConfig>>,
        request: Request<Full<Bytes>>,
        body_bytes_max: usize,
        wait_max: Duration,
    ) -> io::Result<HttpResponse> {
        let addresses = timeout(wait_max, lookup_host((&*self.host.to_str(), self.port))).await??.collect();
        let Some(tls) = &tls.map(TlsConnector::from) else {
            let stream = timeout(wait_max, race_addresses(addresses, connect)).await??;
            return exchange(stream, request, body_bytes_max, wait_max).await;
        };
        // An attempt includes the handshake, because a load balancer accepts connections even if its server is dead.
        let attempt = |address| async move { tls.connect(self.host.clone(), connect(address).await?).await };
        let stream = timeout(wait_max, race_addresses(addresses, attempt)).await??;
        exchange(stream, request, body_bytes_max, wait_max).await
    }

    /// Appends to the path, and keeps the query.
    pub fn append_path(&mut self, relative: &str) {
        let (path, query) = self.target.split_at(self.target.find('?').unwrap_or(self.target.len()));
        self.target = format!("{}/{relative}{query}", path.trim_end_matches('/'));
    }
}

/// No error quotes the file's contents.
pub fn read_bearer_token(path: &Path) -> Result<HeaderValue, String> {
    let text = whole_file::read_text(path, limits::PEM_FILE_BYTES_MAX)
        .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let token = Some(text.trim()).filter(|token| !token.is_empty());
    let value = token.and_then(|token| HeaderValue::try_from(format!("Bearer {token}")).ok());
    value.ok_or_else(|| format!("{} must hold one token on one line", path.display()))
}

async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send,
    request: Request<Full<Bytes>>,
    body_bytes_max: usize,
    wait_max: Duration,
) -> io::Result<HttpResponse> {
    let handshake = http1::Builder::new().max_buf_size(HEAD_BYTES_MAX).handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.map_err(to_io_error)?;
    let sent = sender.send_request(request);
    let mut response = std::pin::pin!(async {
        let (head, body) = timeout(wait_max, sent).await?.map_err(to_io_error)?.into_parts();
        let seconds =
            head.headers.get(header::RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        let status = head.status.as_u16();
        let retry_after = Duration::from_secs(seconds.unwrap_or(0));
        // The status counts even if the body is truncated or too long.
        let body = match head.status.is_success() {
            true => read_body(Limited::new(body, body_bytes_max), wait_max).await?,
            // A schema registry says here whether the schema or the path is unknown.
            false if status == 404 => {
                read_body(Limited::new(body, body_bytes_max), wait_max).await.unwrap_or_default()
            }
            false => Bytes::new(),
        };
        Ok(HttpResponse { status, retry_after, body })
    });
    tokio::select! {
        response = &mut response => response,
        // A failed connection also fails the request.
        _ = connection => response.await,
    }
}

/// Returns an empty body for one that is truncated or too long.
async fn read_body(mut body: Limited<Incoming>, wait_max: Duration) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    while let Some(frame) = timeout(wait_max, body.frame()).await? {
        let Ok(frame) = frame else { return Ok(Bytes::new()) };
        bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
    }
    Ok(bytes.into())
}

fn to_io_error(error: hyper::Error) -> io::Error {
    // An error that comes before the request is written, such as a gRPC server's first frame, is wrapped in a cancellation.
    let error = error.source().and_then(|source| source.downcast_ref::<hyper::Error>()).unwrap_or(&error);
    match error.source().and_then(|source| source.downcast_ref::<io::Error>()) {
        Some(source) => io::Error::new(source.kind(), source.to_string()),
        None if error.is_incomplete_message() || error.is_canceled() => {
            io::Error::other("it closed the connection without a whole answer")
        }
        None => io::Error::new(io::ErrorKind::Unsupported, "it does not answer in HTTP/1.1"),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, duplex};
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_response_arrives_and_one_that_stops_times_out() {
        let parts = ["HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n", "a", "b", "c"];
        let timed_out = Err(io::ErrorKind::TimedOut);
        for (count, expected) in [(4, Ok(3)), (3, timed_out), (0, timed_out)] {
            let (client, mut server) = duplex(1024);
            let serving = async {
                for part in &parts[..count] {
                    sleep(Duration::from_secs(9)).await;
                    server.write_all(part.as_bytes()).await.expect("the client waits");
                }
            };
            let (response, ()) =
                tokio::join!(exchange(client, Request::default(), 3, Duration::from_secs(10)), serving);
            assert_eq!(response.map(|it| it.body.len()).map_err(|error| error.kind()), expected);
        }
    }
}
