//! HTTP requests to a broker's admin server.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::time::Duration;

use quire_base::http::{self, Method, Url, header};

const BODY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A whole response.
#[derive(Debug)]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// The body, with invalid UTF-8 replaced.
    pub body: String,
}

/// Sends a GET request to `admin` (`HOST:PORT`) on a new connection, and reads the whole response.
///
/// # Errors
/// If the connection fails or `timeout` passes. The kind is `InvalidData` if the response is not complete HTTP, or too large.
pub async fn get(admin: impl Display, path: &str, timeout: Duration) -> io::Result<Response> {
    get_with_token(admin, path, None, timeout).await
}

/// Like [`get`], and sends the token of the file, if there is one.
///
/// # Errors
/// As [`get`], also if the file cannot be read.
pub async fn get_with_token(
    admin: impl Display,
    path: &str,
    token_file: Option<&Path>,
    timeout: Duration,
) -> io::Result<Response> {
    let url = Url::parse(&format!("http://{admin}{path}")).ok_or(io::ErrorKind::InvalidInput)?;
    let mut request = url.request(Method::GET, None, timeout).timeout(timeout);
    if let Some(file) = token_file {
        request =
            request.header(header::AUTHORIZATION, http::read_bearer_token(file).map_err(io::Error::other)?);
    }

    let response = async {
        let response = http::send(request).await?;
        let status = response.status().as_u16();
        let body = http::read_body(response, BODY_BYTES_MAX).await?;
        Ok(Response { status, body: String::from_utf8_lossy(&body).into_owned() })
    };
    response.await.map_err(|error: io::Error| match error.kind() {
        io::ErrorKind::Unsupported | io::ErrorKind::UnexpectedEof => {
            io::Error::new(io::ErrorKind::InvalidData, error)
        }
        _ => error,
    })
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn get_returns_the_response_or_the_kind_of_failure() -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        for (sent, expected) in [
            ("HTTP/1.1 503 Busy\r\n\r\nstopping", Ok((503, "stopping"))),
            ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n", Ok((200, "ok"))),
            ("not HTTP\r\n", Err(io::ErrorKind::InvalidData)),
            ("", Err(io::ErrorKind::InvalidData)),
        ] {
            let server = async {
                let mut lines = BufReader::new(listener.accept().await?.0).lines();
                while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
                lines.get_mut().write_all(sent.as_bytes()).await
            };
            let (served, response) = tokio::join!(server, get(address, "/", Duration::from_secs(60)));
            served?;
            let found = response.as_ref().map(|found| (found.status, found.body.as_str()));
            assert_eq!(found.map_err(io::Error::kind), expected, "{sent}");
        }
        let unanswered = get(address, "/", Duration::from_millis(10)).await;
        assert_eq!(unanswered.err().map(|error| error.kind()), Some(io::ErrorKind::TimedOut));
        Ok(())
    }
}
