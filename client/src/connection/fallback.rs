//! Chooses the transport of a new connection: the next one starts when the one before has failed or is slow.
//!
//! Only the handshakes race. The hello follows on the winner, because it counts against the client's quota of connections.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout};

use crate::config::Transport;
use crate::error::Error;

/// The head start of each transport. A firewall that drops one of them delays a connection by this much.
pub(super) const HEAD_START: Duration = Duration::from_millis(100);
/// Heartbeats take TCP also on a distant or busy machine, because the kernel closes only the TCP connections of a killed program.
pub(super) const HEARTBEAT_HEAD_START: Duration = Duration::from_millis(500);
/// How long another transport may still succeed after a server has rejected one. Another program may own the TCP port, but more
/// often the broker would reject both.
const WAIT_AFTER_REJECTION_MAX: Duration = Duration::from_secs(1);

/// Returns the first connection that `connect` makes within `time_max`.
///
/// # Errors
/// A server's rejection, if there is one. Otherwise `address` is unreachable, and the error has the cause for each transport.
pub(super) async fn first_connection<T, F: Future<Output = Result<T, Error>>>(
    transports: &[Transport],
    head_start: Duration,
    connect: impl Fn(Transport) -> F,
    address: &str,
    time_max: Duration,
) -> Result<T, Error> {
    let started = Instant::now();
    let (mut waiting, mut running) = (transports.iter().copied().enumerate(), FuturesUnordered::new());
    let mut errors: Vec<Option<Error>> = vec![None; transports.len()];
    loop {
        running.extend(waiting.next().map(|(index, transport)| {
            let connecting = connect(transport);
            async move { (index, connecting.await) }
        }));
        let wait = match waiting.len() {
            0 if errors.iter().flatten().any(is_rejection) => WAIT_AFTER_REJECTION_MAX,
            0 => Duration::MAX,
            _ => head_start.min(time_max / 2),
        };
        match timeout(wait.min(time_max.saturating_sub(started.elapsed())), running.next()).await {
            Ok(Some((_, Ok(connection)))) => return Ok(connection),
            // Another program may have the TCP port of a broker that is only restarting, so this must not be final.
            Ok(Some((index, Err(Error::Protocol { address, why })))) if index + 1 < transports.len() => {
                errors[index] = Some(Error::Unreachable { address, why });
            }
            Ok(Some((index, Err(error)))) => errors[index] = Some(error),
            Err(_) if waiting.len() > 0 => {}
            Ok(None) | Err(_) => return Err(combine_errors(transports, errors, address, time_max)),
        }
    }
}

fn is_rejection(error: &Error) -> bool {
    !error.is_unreachable()
}

fn combine_errors(
    transports: &[Transport],
    errors: Vec<Option<Error>>,
    address: &str,
    time_max: Duration,
) -> Error {
    // QUIC is tried last, and its rejection is preferred: one over TCP is more likely to come from another program.
    if let Some(rejection) = errors.iter().flatten().rfind(|error| is_rejection(error)) {
        return rejection.clone();
    }
    let cause = |error| match error {
        Some(Error::Unreachable { why, .. } | Error::ConnectionLost { why, .. }) => why,
        _ => format!("no answer within {time_max:?}"),
    };
    let causes: Vec<_> = errors.into_iter().map(cause).collect();
    let why = match &causes[..] {
        [first, second] if first == second => format!("{first} (tried TCP and UDP)"),
        _ => {
            let named = causes.iter().zip(transports).map(|(cause, transport)| match transport {
                Transport::Tcp => format!("{cause} (TCP)"),
                Transport::Quic => format!("{cause} (UDP)"),
            });
            named.collect::<Vec<_>>().join("; ")
        }
    };
    Error::Unreachable { address: address.to_owned(), why }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOTH: &[Transport] = &[Transport::Tcp, Transport::Quic];
    const NEVER: u64 = 1_000_000;

    /// An attempt's duration in milliseconds, and its error.
    type Attempt = (u64, Option<Error>);

    /// Returns when the race ended (milliseconds), and the winner's name or the error.
    async fn race(transports: &[Transport], tcp: Attempt, quic: Attempt) -> (u128, Result<Transport, Error>) {
        let connect = |transport| {
            let (ms, error) = if transport == Transport::Tcp { tcp.clone() } else { quic.clone() };
            async move {
                tokio::time::sleep(Duration::from_millis(ms)).await;
                error.map_or(Ok(transport), Err)
            }
        };
        let started = Instant::now();
        let outcome = first_connection(transports, HEAD_START, connect, "a:1", Duration::from_secs(5)).await;
        (started.elapsed().as_millis(), outcome)
    }

    fn unreachable(why: &str) -> Error {
        Error::Unreachable { address: "a:1".into(), why: why.into() }
    }

    fn rejected(why: &str) -> Error {
        Error::CertificateRefused { address: "a:1".into(), why: why.into() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_working_transport_is_found_without_a_noticeable_wait() {
        for (tcp, quic, expected) in [
            ((60, None), (1, None), (60, Transport::Tcp)),
            ((150, None), (NEVER, None), (150, Transport::Tcp)),
            ((1, Some(unreachable("closed"))), (2, None), (3, Transport::Quic)),
            ((1, Some(rejected("another program"))), (2, None), (3, Transport::Quic)),
            ((NEVER, None), (2, None), (102, Transport::Quic)),
        ] {
            assert_eq!(race(BOTH, tcp, quic).await, (expected.0, Ok(expected.1)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_error_names_the_cause_for_each_transport() {
        let (closed, silent) = ((1, Some(unreachable("closed"))), (NEVER, None));
        let foreign = (1, Some(Error::Protocol { address: "a:1".into(), why: "a web server".into() }));
        for (transports, tcp, quic, expected) in [
            (BOTH, &foreign, &closed, (2, "a web server (TCP); closed (UDP)")),
            (BOTH, &closed, &closed, (2, "closed (tried TCP and UDP)")),
            (BOTH, &closed, &silent, (5000, "closed (TCP); no answer within 5s (UDP)")),
            (BOTH, &silent, &closed, (5000, "no answer within 5s (TCP); closed (UDP)")),
            (&[Transport::Quic], &(1, None), &silent, (5000, "no answer within 5s (UDP)")),
        ] {
            let outcome = race(transports, tcp.clone(), quic.clone()).await;
            assert_eq!(outcome, (expected.0, Err(unreachable(expected.1))));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_rejection_is_reported_soon_and_not_hidden() {
        let (by_tcp, by_quic) = ((1, Some(rejected("tcp"))), (1, Some(rejected("quic"))));
        assert_eq!(race(BOTH, by_tcp.clone(), (NEVER, None)).await, (1001, Err(rejected("tcp"))));
        assert_eq!(race(BOTH, (NEVER, None), by_quic.clone()).await, (1101, Err(rejected("quic"))));
        assert_eq!(race(BOTH, by_tcp, by_quic).await, (2, Err(rejected("quic"))));
    }
}
