//! Posts to a collector over HTTP/1.1, one connection per request. Redirects and proxies are not supported.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper::{Request, header};
use hyper_util::rt::TokioIo;
use quire_protocol::batch::Compression;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The limit for the head of a response, and for its body.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;
const NOT_HTTP_MESSAGE: &str =
    "it does not answer in HTTP/1.1; gRPC (port 4317) is not supported, use its HTTP port (4318)";

pub(super) struct Collector {
    pub(super) url: Url,
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) is_gzip: bool,
}

pub(super) struct Url {
    pub(super) is_secure: bool,
    /// Host and port, as they were given.
    pub(super) authority: String,
    host: ServerName<'static>,
    port: u16,
    /// Path and query.
    pub(super) target: String,
}

pub(super) struct HttpResponse {
    pub(super) status: u16,
    pub(super) retry_after: Duration,
    pub(super) body: Bytes,
}

impl Url {
    pub(super) fn parse(text: &str) -> Option<Url> {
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

    pub(super) fn append_path(&mut self, relative: &str) {
        let (path, query) = self.target.split_at(self.target.find('?').unwrap_or(self.target.len()));
        self.target = format!("{}/{relative}{query}", path.trim_end_matches('/'));
    }
}

impl Collector {
    pub(super) async fn post(&self, message: &[u8]) -> io::Result<HttpResponse> {
        let request = self.request(message)?;
        let stream = TcpStream::connect((&*self.url.host.to_str(), self.url.port)).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else { return exchange(stream, request).await };
        exchange(TlsConnector::from(Arc::clone(tls)).connect(self.url.host.clone(), stream).await?, request)
            .await
    }

    fn request(&self, message: &[u8]) -> io::Result<Request<Full<Bytes>>> {
        let mut body = Vec::new();
        let compression = if self.is_gzip { Compression::Gzip } else { Compression::None };
        compression.compress(message, &mut body).map_err(io::Error::other)?;
        let mut request = Request::post(&self.url.target)
            .header(header::HOST, &self.url.authority)
            .header(header::USER_AGENT, concat!("quire/", env!("CARGO_PKG_VERSION")))
            .header(header::CONTENT_TYPE, "application/x-protobuf")
            .header(header::CONNECTION, "close");
        if self.is_gzip {
            request = request.header(header::CONTENT_ENCODING, "gzip");
        }
        let request = self.headers.iter().fold(request, |request, (name, value)| request.header(name, value));
        request.body(Full::from(body)).map_err(io::Error::other)
    }
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send,
    request: Request<Full<Bytes>>,
) -> io::Result<HttpResponse> {
    let handshake = http1::Builder::new().max_buf_size(RESPONSE_BYTES_MAX).handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.map_err(to_io_error)?;
    let sent = sender.send_request(request);
    let mut response = std::pin::pin!(async {
        let (head, body) = sent.await.map_err(to_io_error)?.into_parts();
        let seconds =
            head.headers.get(header::RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        let (status, retry_after) = (head.status.as_u16(), Duration::from_secs(seconds.unwrap_or(0)));
        // The status counts even if the body is truncated or too long.
        let body = match head.status.is_success() {
            true => Limited::new(body, RESPONSE_BYTES_MAX).collect().await.unwrap_or_default().to_bytes(),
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

fn to_io_error(error: hyper::Error) -> io::Error {
    // An error that comes before the request is written, such as a gRPC server's first frame, is wrapped in a cancellation.
    let error = error.source().and_then(|source| source.downcast_ref::<hyper::Error>()).unwrap_or(&error);
    match error.source().and_then(|source| source.downcast_ref::<io::Error>()) {
        Some(source) => io::Error::new(source.kind(), source.to_string()),
        None if error.is_incomplete_message() || error.is_canceled() => {
            io::Error::other("it closed the connection without a whole answer")
        }
        None => io::Error::other(NOT_HTTP_MESSAGE),
    }
}
