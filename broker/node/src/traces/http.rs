//! Posts spans to a collector.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use quire_base::http::{self, Method, Url, header};
use quire_protocol::batch::Compression;
use rustls::ClientConfig;

/// The limit for the body of a response.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

pub(super) struct Collector {
    pub(super) url: Url,
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) is_gzip: bool,
}

pub(super) struct CollectorResponse {
    pub(super) status: u16,
    /// The pause that the `Retry-After` header asks for.
    pub(super) retry_after: Duration,
    /// Empty for a failure, or if the body is truncated or too long.
    pub(super) body: Vec<u8>,
}

impl Collector {
    pub(super) async fn post(&self, message: &[u8], wait_max: Duration) -> io::Result<CollectorResponse> {
        let mut body = Vec::new();
        let compression = if self.is_gzip { Compression::Gzip } else { Compression::None };
        compression.compress(message, &mut body).map_err(io::Error::other)?;
        let mut request = self
            .url
            .request(Method::POST, self.tls.as_deref(), wait_max)
            .header(header::CONTENT_TYPE, "application/x-protobuf");
        if self.is_gzip {
            request = request.header(header::CONTENT_ENCODING, "gzip");
        }
        let request = self
            .headers
            .iter()
            .fold(request, |request, (name, value)| request.header(name, value.as_bytes()));

        let response = http::send(request.body(body)).await.map_err(|error| match error.kind() {
            io::ErrorKind::Unsupported => io::Error::other(format!(
                "{error}; gRPC (port 4317) is not supported, use its HTTP port (4318)"
            )),
            _ => error,
        })?;
        let status = response.status();
        let seconds =
            response.headers().get(header::RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        let body = match status.is_success() {
            true => http::read_body(response, RESPONSE_BYTES_MAX).await.unwrap_or_default(),
            false => Vec::new(),
        };
        Ok(CollectorResponse {
            status: status.as_u16(),
            retry_after: Duration::from_secs(seconds.unwrap_or(0)),
            body,
        })
    }
}
