//! HTTP requests to a broker's admin server.

use std::error::Error;
use std::io;
use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use hyper::{Request, Response, header};
use hyper_util::rt::TokioIo;
use quire_base::tcp;
use tokio::net::TcpStream;

const BODY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Sends a GET request to `admin` (`HOST:PORT`) on a new connection, and reads the whole response.
///
/// # Errors
/// If the connection fails or `timeout` passes. The kind is `InvalidData` if the response is not complete HTTP, or too large.
pub async fn get(admin: impl ToString, path: &str, timeout: Duration) -> io::Result<Response<String>> {
    let admin = admin.to_string();
    let response = async { send_http_get(tcp::connect(&admin).await?, &admin, path).await.map_err(io_error) };
    tokio::time::timeout(timeout, response).await?
}

type AnyError = Box<dyn Error + Send + Sync>;

async fn send_http_get(stream: TcpStream, host: &str, path: &str) -> Result<Response<String>, AnyError> {
    let request = Request::get(path).header(header::HOST, host).header(header::CONNECTION, "close");
    let request = request.body(String::new())?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // The connection ends when the sender is dropped. Its errors also reach the sender.
    let response = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, BODY_BYTES_MAX).collect().await?.to_bytes();
        Ok(Response::from_parts(head, String::from_utf8_lossy(&body).into_owned()))
    };
    tokio::join!(response, connection).0
}

fn io_error(error: AnyError) -> io::Error {
    match error.source().and_then(|source| source.downcast_ref::<io::Error>()?.raw_os_error()) {
        Some(code) => io::Error::from_raw_os_error(code),
        None => io::Error::new(io::ErrorKind::InvalidData, error),
    }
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
            let found = response.as_ref().map(|found| (found.status().as_u16(), found.body().as_str()));
            assert_eq!(found.map_err(io::Error::kind), expected, "{sent}");
        }
        let unanswered = get(address, "/", Duration::from_millis(10)).await;
        assert_eq!(unanswered.err().map(|error| error.kind()), Some(io::ErrorKind::TimedOut));
        Ok(())
    }
}
