//! TCP with peers that may be gone: dead addresses of a name, and hosts that vanish without closing their connections.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quire_protocol::limits;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::names;

/// A dead host sends no rejection, so the next address is tried after this time (RFC 8305).
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);
/// The keep-alive probes in the second half of [`limits::TCP_SILENCE_MAX`].
const PROBES: u32 = 6;

/// Connects to the first address of `host` that responds. The caller bounds the time.
///
/// # Errors
/// If the name cannot be resolved, or all its addresses fail.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    race_addresses(names::resolve(host, port).await?, TcpStream::connect).await
}

/// Makes the kernel fail the connection after [`limits::TCP_SILENCE_MAX`] without an acknowledgement. For protocols without pings.
pub fn detect_dead_peer(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let half = limits::TCP_SILENCE_MAX / 2;
    // Errors are ignored, because the connection also works without these options.
    let _ = socket.set_tcp_keepalive(
        &TcpKeepalive::new().with_time(half).with_interval(half / PROBES).with_retries(PROBES),
    );
    // The kernel sends no keep-alive probes while data is unacknowledged, and would retransmit for a quarter of an hour.
    #[cfg(target_os = "linux")]
    let _ = socket.set_tcp_user_timeout(Some(limits::TCP_SILENCE_MAX));
}

/// Returns the first attempt that succeeds. Earlier attempts continue beside later ones, because they may only be slow.
async fn race_addresses<T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    attempt: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let mut waiting = addresses.into_iter();
    let mut running = FuturesUnordered::new();
    let mut failure = io::Error::other("the name has no address");
    loop {
        running.extend(waiting.next().map(&attempt));
        match timeout(NEXT_ADDRESS_DELAY, running.next()).await {
            Ok(Some(Ok(connected))) => return Ok(connected),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) => return Err(failure),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{ConnectionRefused, Other};

    use tokio::time::{Instant, sleep};

    use super::*;

    /// Each attempt ends after its milliseconds, with its error. Returns the winner's index and the paused clock's time.
    async fn race(attempts: &[(u64, Option<io::ErrorKind>)]) -> (Result<u16, io::ErrorKind>, u128) {
        let addresses = (0..attempts.len() as u16).map(|port| ([127, 0, 0, 1], port).into()).collect();
        let started = Instant::now();
        let outcome = race_addresses(addresses, |address| async move {
            let (ms, error) = attempts[usize::from(address.port())];
            sleep(Duration::from_millis(ms)).await;
            error.map_or(Ok(address.port()), |kind| Err(kind.into()))
        });
        (outcome.await.map_err(|error| error.kind()), started.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn a_dead_address_delays_the_next_briefly_and_a_slow_one_still_connects() {
        let dead = (120_000, Some(Other));
        let refused = (1, Some(ConnectionRefused));
        assert_eq!(race(&[dead, refused, dead, (10, None)]).await, (Ok(3), 511));
        assert_eq!(race(&[(4000, None), dead, refused]).await, (Ok(0), 4000));
        assert_eq!(race(&[refused, refused]).await, (Err(ConnectionRefused), 2));
        assert_eq!(race(&[]).await, (Err(Other), 0));
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn probes_and_retransmissions_end_at_the_stated_time() -> io::Result<()> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let stream = connect("127.0.0.1", listener.local_addr()?.port()).await?;
        detect_dead_peer(&stream);
        let socket = SockRef::from(&stream);
        let probing = socket.tcp_keepalive_time()?
            + socket.tcp_keepalive_interval()? * socket.tcp_keepalive_retries()?;
        assert_eq!((socket.keepalive()?, probing), (true, limits::TCP_SILENCE_MAX));
        assert_eq!(socket.tcp_user_timeout()?, Some(limits::TCP_SILENCE_MAX));
        Ok(())
    }
}
