//! Reads the pages of admin servers.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::poll::HANG_TIMEOUT;

/// Sends an HTTP GET, checks the status and returns the body.
pub async fn http_get(address: SocketAddr, path: &str, status: u16) -> Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes()).await?;
    let mut response = String::new();
    timeout(HANG_TIMEOUT, stream.read_to_string(&mut response)).await??;
    ensure!(response.split(' ').nth(1) == Some(&status.to_string()), "{path}: {response}");
    Ok(response.split_once("\r\n\r\n").context("no body")?.1.to_owned())
}
