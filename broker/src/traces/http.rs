//! Posts spans to a collector.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Request, header};
use quire_base::http::{HttpResponse, Url};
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

impl Collector {
    pub(super) async fn post(&self, message: &[u8]) -> io::Result<HttpResponse> {
        // OTLP limits the time of a whole export, so the caller does that.
        let response = self
            .url
            .send(self.tls.clone(), self.build_request(message)?, RESPONSE_BYTES_MAX, Duration::MAX)
            .await;
        response.map_err(|error| match error.kind() {
            io::ErrorKind::Unsupported => io::Error::other(format!(
                "{error}; gRPC (port 4317) is not supported, use its HTTP port (4318)"
            )),
            _ => error,
        })
    }

    fn build_request(&self, message: &[u8]) -> io::Result<Request<Full<Bytes>>> {
        let mut body = Vec::new();
        let compression = if self.is_gzip { Compression::Gzip } else { Compression::None };
        compression.compress(message, &mut body).map_err(io::Error::other)?;
        let mut request =
            self.url.build_request(Method::POST).header(header::CONTENT_TYPE, "application/x-protobuf");
        if self.is_gzip {
            request = request.header(header::CONTENT_ENCODING, "gzip");
        }
        let request = self.headers.iter().fold(request, |request, (name, value)| request.header(name, value));
        request.body(Full::from(body)).map_err(io::Error::other)
    }
}
