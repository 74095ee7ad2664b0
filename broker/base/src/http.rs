//! HTTP/1.1 through `reqwest`, with one connection per request. Redirects and proxies are turned off.
//!
//! No error quotes a URL, because its query may hold a secret.

use std::cell::Cell;
use std::error::Error;
use std::io;
use std::iter::successors;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use hyper::http::uri::Authority;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::HeaderValue;
use reqwest::{Client, RequestBuilder, redirect};
pub use reqwest::{Method, Response, header};
use rustls::{ClientConfig, RootCertStore};
use url::Host;

use crate::{names, tls, whole_file};

/// Returns whether a request's `Host` is an IP address, `localhost` or one of `names`.
///
/// A local server refuses other hosts, because a web page can point its own name at loopback and then read the responses (DNS
/// rebinding). An IP address cannot be rebound.
pub fn is_own_host(host: &str, names: &[String]) -> bool {
    let Ok(authority) = host.parse::<Authority>() else { return false };
    let host = authority.host();
    host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>().is_ok()
        || host.eq_ignore_ascii_case("localhost")
        || names.iter().any(|name| name.eq_ignore_ascii_case(host))
}

/// An `http` or `https` address without a login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Url(url::Url);

impl Url {
    /// Returns `None` if the text is not such an address.
    pub fn parse(text: &str) -> Option<Url> {
        // The parser reports a login as a violation, and also each mistake that a browser would repair.
        let is_valid = Cell::new(true);
        let url =
            url::Url::options().syntax_violation_callback(Some(&|_| is_valid.set(false))).parse(text).ok()?;
        (is_valid.get() && matches!(url.scheme(), "http" | "https")).then_some(Url(url))
    }

    /// Returns whether the scheme is `https`.
    pub fn is_secure(&self) -> bool {
        self.0.scheme() == "https"
    }

    /// Returns whether the host is this machine.
    pub fn is_loopback(&self) -> bool {
        match self.0.host() {
            Some(Host::Ipv4(address)) => address.is_loopback(),
            Some(Host::Ipv6(address)) => address.is_loopback(),
            host => host == Some(Host::Domain("localhost")),
        }
    }

    /// Returns the host, with the port unless that is the scheme's default.
    pub fn authority(&self) -> &str {
        self.0.authority()
    }

    /// Returns the path and the query.
    pub fn target(&self) -> &str {
        &self.0[url::Position::BeforePath..url::Position::AfterQuery]
    }

    /// Appends to the path. The query stays, unless `relative` has one.
    pub fn append_path(&mut self, relative: &str) {
        let mut parts = relative.splitn(2, '?');
        let path = format!("{}/{}", self.0.path().trim_end_matches('/'), parts.next().unwrap_or_default());
        self.0.set_path(&path);
        if let Some(query) = parts.next() {
            self.0.set_query(Some(query));
        }
    }

    /// Waits for the lookup of the host, so that a timeout that starts afterwards does not include it.
    pub async fn wait_for_lookup(&self) {
        if let Some(host) = self.0.domain() {
            names::wait_for_lookup(host).await;
        }
    }

    /// Starts a request for [`send`]. Without `tls`, no authority is trusted.
    ///
    /// `wait_max` limits the time until the head of the response arrives, and then each wait for a part of its body. The addresses
    /// of a name share that time, so a dead address leaves time for the next.
    pub fn request(&self, method: Method, tls: Option<&ClientConfig>, wait_max: Duration) -> RequestBuilder {
        // Without a configuration, reqwest would load the platform's roots even for plain HTTP, and fail on a system that has none.
        let tls = tls.cloned().unwrap_or_else(|| tls::trusting(RootCertStore::empty()).with_no_client_auth());
        let client = Client::builder()
            .tls_backend_preconfigured(tls)
            .http1_only()
            .no_proxy()
            .dns_resolver(SharedResolver)
            .redirect(redirect::Policy::none())
            .connect_timeout(wait_max)
            .read_timeout(wait_max)
            .user_agent(concat!("quire/", env!("CARGO_PKG_VERSION")))
            .build()
            .expect("reqwest uses the same version of rustls");
        client.request(method, self.0.clone()).header(header::CONNECTION, "close")
    }
}

/// Makes `reqwest` use [`names::resolve`].
struct SharedResolver;

impl Resolve for SharedResolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move { Ok(Box::new(names::resolve(name.as_str(), 0).await?.into_iter()) as Addrs) })
    }
}

/// Sends a request, and returns once the head of the response has arrived. The request's timeouts start after the name lookup.
///
/// # Errors
/// The kind is `Unsupported` for a response that is not HTTP, `UnexpectedEof` for a missing one, and `TimedOut` for a late one.
pub async fn send(request: RequestBuilder) -> io::Result<Response> {
    let (client, request) = request.build_split();
    let request = request.map_err(|error| to_io_error(&error))?;
    if let Some(host) = request.url().domain() {
        names::resolve(host, 0).await?;
    }
    client.execute(request).await.map_err(|error| to_io_error(&error))
}

/// Reads the whole body of a response.
///
/// # Errors
/// As [`send`], and `InvalidData` for a body of more than `bytes_max`.
pub async fn read_body(mut response: Response, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| to_io_error(&error))? {
        if body.len() + chunk.len() > bytes_max {
            let why = format!("its answer has more than {bytes_max} bytes");
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

/// Returns the value of an `Authorization` header. No error quotes the file's contents.
pub fn read_bearer_token(path: &Path) -> Result<HeaderValue, String> {
    let token =
        whole_file::read_secret(path).map_err(|error| format!("cannot use {}: {error}", path.display()))?;
    HeaderValue::try_from(format!("Bearer {}", token.trim())).map_err(|_| {
        format!("cannot use {}: it has control characters, or characters that are not ASCII", path.display())
    })
}

/// Returns the innermost cause, because the outer errors say only that a request to some URL failed.
fn to_io_error(error: &reqwest::Error) -> io::Error {
    if error.is_timeout() {
        return io::Error::new(io::ErrorKind::TimedOut, "it does not answer in time");
    }
    let causes = || successors(error.source(), |cause| (*cause).source());
    if let Some(cause) = causes().find_map(|cause| cause.downcast_ref::<io::Error>()) {
        return io::Error::new(cause.kind(), cause.to_string());
    }
    match causes().filter_map(|cause| cause.downcast_ref::<hyper::Error>()).last() {
        Some(cause) if cause.is_incomplete_message() || cause.is_canceled() || cause.is_closed() => {
            io::Error::new(io::ErrorKind::UnexpectedEof, "it closed the connection without a whole answer")
        }
        Some(_) => io::Error::new(io::ErrorKind::Unsupported, "it does not answer in HTTP/1.1"),
        None => {
            io::Error::other(causes().last().map_or_else(|| "the request failed".into(), ToString::to_string))
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::sleep;

    use super::*;

    /// Requests a body of at most 3 bytes from a server that pauses before each part of its response, and then stays silent.
    async fn get(
        parts: &[&str],
        pause: Duration,
        wait_max: Duration,
    ) -> Result<(u16, Vec<u8>), io::ErrorKind> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = Url::parse(&format!("http://{}", listener.local_addr().expect("bound"))).expect("a URL");
        let serving = async {
            let (mut stream, _) = listener.accept().await?;
            stream.read_u8().await?;
            for part in parts {
                sleep(pause).await;
                stream.write_all(part.as_bytes()).await?;
            }
            std::future::pending::<io::Result<()>>().await
        };
        let requesting = async {
            let response = send(url.request(Method::GET, None, wait_max)).await?;
            io::Result::Ok((response.status().as_u16(), read_body(response, 3).await?))
        };
        tokio::select! {
            response = requesting => response.map_err(|error| error.kind()),
            served = serving => panic!("the server failed: {served:?}"),
        }
    }

    #[tokio::test]
    async fn a_slow_response_arrives_and_one_that_stops_times_out() {
        let parts = ["HTTP/1.1 200 OK\r\n", "Content-Length: 3\r\n\r\n", "a", "b", "c"];
        let get = |count| get(&parts[..count], Duration::from_millis(900), Duration::from_secs(4));
        let timed_out = || Err(io::ErrorKind::TimedOut);
        assert_eq!(
            tokio::join!(get(5), get(3), get(0)),
            (Ok((200, b"abc".into())), timed_out(), timed_out())
        );
    }

    #[tokio::test]
    async fn a_redirect_is_not_followed_and_a_long_body_is_refused() {
        for (response, expected) in [
            ("HTTP/1.1 302 Found\r\nLocation: /other\r\nContent-Length: 0\r\n\r\n", Ok((302, Vec::new()))),
            ("HTTP/1.1 200 OK\r\n\r\nabcd", Err(io::ErrorKind::InvalidData)),
        ] {
            assert_eq!(get(&[response], Duration::ZERO, Duration::from_secs(60)).await, expected);
        }
    }

    #[test]
    fn only_a_well_formed_http_address_without_a_login_is_a_url() {
        let url = Url::parse("HTTPS://Example.com:8443/a%2Fb?c=d#e").expect("a URL");
        assert_eq!(
            (url.is_secure(), url.authority(), url.target()),
            (true, "example.com:8443", "/a%2Fb?c=d")
        );
        for text in [
            "a:1",
            "ftp://a",
            "http:a",
            "http:///a",
            "http://u@a",
            "http://a\\b",
            "http://a/b c",
            "http://a\n",
        ] {
            assert_eq!(Url::parse(text), None, "{text}");
        }
    }
}
