//! One POST to a collector: HTTP/1.1 on a connection of its own. Redirects and proxies are not followed.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::batch::Compression;
use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader,
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// No more of an answer is read.
const ANSWER_BYTES_MAX: u64 = 64 * 1024;
const NOT_HTTP: &str =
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

#[derive(Default)]
pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) retry_after: Duration,
    pub(super) body: Vec<u8>,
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

    /// Extends the path.
    pub(super) fn append(&mut self, relative: &str) {
        let (path, query) = self.target.split_at(self.target.find('?').unwrap_or(self.target.len()));
        self.target = format!("{}/{relative}{query}", path.trim_end_matches('/'));
    }
}

impl Collector {
    pub(super) async fn post(&self, message: &[u8]) -> io::Result<Answer> {
        let request = self.request(message)?;
        let stream = TcpStream::connect((&*self.url.host.to_str(), self.url.port)).await?;
        stream.set_nodelay(true)?;
        let Some(tls) = &self.tls else { return exchange(stream, &request).await };
        exchange(TlsConnector::from(Arc::clone(tls)).connect(self.url.host.clone(), stream).await?, &request)
            .await
    }

    fn request(&self, message: &[u8]) -> io::Result<Vec<u8>> {
        let mut body = Vec::new();
        let compression = if self.is_gzip { Compression::Gzip } else { Compression::None };
        compression.compress(message, &mut body).map_err(io::Error::other)?;
        let mut lines = vec![
            format!("POST {} HTTP/1.1", self.url.target),
            format!("Host: {}", self.url.authority),
            format!("User-Agent: quire/{}", env!("CARGO_PKG_VERSION")),
            format!("Content-Length: {}", body.len()),
            "Content-Type: application/x-protobuf".to_owned(),
            "Connection: close".to_owned(),
        ];
        lines.extend(self.is_gzip.then(|| "Content-Encoding: gzip".to_owned()));
        lines.extend(self.headers.iter().map(|(name, value)| format!("{name}: {value}")));
        Ok([lines.join("\r\n").as_bytes(), b"\r\n\r\n", &body].concat())
    }
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin + Send,
    request: &[u8],
) -> io::Result<Answer> {
    stream.write_all(request).await?;
    stream.flush().await?;
    let mut stream = BufReader::new(stream.take(ANSWER_BYTES_MAX));
    loop {
        let answer = read_answer(&mut stream).await?;
        if answer.status >= 200 {
            return Ok(answer);
        }
    }
}

type Source<'a> = &'a mut (dyn AsyncBufRead + Unpin + Send);

async fn read_answer(from: Source<'_>) -> io::Result<Answer> {
    // A server of gRPC begins with a binary frame, and may never end a line.
    if from.fill_buf().await?.first().is_some_and(|first| *first != b'H') {
        return Err(io::Error::other(NOT_HTTP));
    }
    let first = line(from).await?;
    let status = first.strip_prefix("http/1.").and_then(|rest| rest.split(' ').nth(1)?.parse().ok());
    let mut answer =
        Answer { status: status.ok_or_else(|| io::Error::other(NOT_HTTP))?, ..Answer::default() };
    let (mut length, mut is_chunked) = (0, false);
    while let Some((name, value)) = line(from).await?.split_once(':') {
        let number = value.trim().parse().unwrap_or(0);
        match name {
            "content-length" => length = number,
            "transfer-encoding" => is_chunked = value.contains("chunked"),
            "retry-after" => answer.retry_after = Duration::from_secs(number),
            _ => {}
        }
    }
    // The status counts also if the body is cut short.
    let _ = match is_chunked {
        true => read_chunks(from, &mut answer.body).await,
        false => from.take(length).read_to_end(&mut answer.body).await.map(drop),
    };
    Ok(answer)
}

async fn read_chunks(from: Source<'_>, body: &mut Vec<u8>) -> io::Result<()> {
    while let Ok(length @ 1..) = u64::from_str_radix(&line(from).await?, 16) {
        (&mut *from).take(length).read_to_end(body).await?;
        line(from).await?;
    }
    Ok(())
}

/// In lower case.
async fn line(from: Source<'_>) -> io::Result<String> {
    let mut bytes = Vec::new();
    match from.read_until(b'\n', &mut bytes).await? {
        0 => Err(io::Error::other("it closed the connection without a whole answer")),
        _ => Ok(String::from_utf8_lossy(bytes.trim_ascii()).to_ascii_lowercase()),
    }
}
