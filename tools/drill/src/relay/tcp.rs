//! The TCP relay. Bytes arrive intact and in order, so it imitates the effect of each fault on a connection:
//!
//! - A cut stalls the connection and closes nothing. If the sender closes meanwhile, the stalled bytes are lost, as after a reset.
//! - A lost or corrupt segment stalls it for one retransmission.
//! - Duplicates have no effect.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use quire_command::random::hash;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};

use super::{Conditions, Direction, FaultInjector, LinkControl, SENDERS_MAX};

const SEGMENT_BYTES_MAX: usize = 65_536;
/// Most delayed segments per connection and direction. The sender then waits.
const SEGMENTS_MAX: usize = 128;
/// Linux's shortest retransmission timeout.
const RETRANSMISSION_DELAY: Duration = Duration::from_millis(200);
/// How often a stalled connection checks whether the cut has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A relay in front of one TCP address. Dropping it closes its connections.
#[derive(Debug)]
pub(super) struct TcpRelay(JoinHandle<()>);

impl TcpRelay {
    pub(super) fn start(listener: TcpListener, target: SocketAddr, link: LinkControl, seed: u64) -> TcpRelay {
        TcpRelay(tokio::spawn(accept_all(listener, target, link, seed)))
    }
}

impl Drop for TcpRelay {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn accept_all(listener: TcpListener, target: SocketAddr, link: LinkControl, seed: u64) {
    let mut connections = JoinSet::new();
    for number in 0..u64::MAX {
        let Ok((client, sender)) = listener.accept().await else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        if connections.len() < SENDERS_MAX {
            connections.spawn(relay(client, sender, target, link.clone(), hash(seed, number)));
        }
    }
}

async fn relay(mut client: TcpStream, sender: SocketAddr, target: SocketAddr, link: LinkControl, seed: u64) {
    let outbound = || link.conditions_for(sender, Direction::ToTarget);
    let inbound = || link.conditions_for(sender, Direction::FromTarget);
    // TCP's handshake and its refusal need both directions.
    while outbound().is_cut || inbound().is_cut {
        sleep(POLL_INTERVAL).await;
    }
    let Ok(mut server) = TcpStream::connect(target).await else { return };
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    // A write fails only if its peer is gone, and then the other direction ends too.
    let _ = tokio::join!(
        forward(from_client, to_server, outbound, FaultInjector::new(hash(seed, 0))),
        forward(from_server, to_client, inbound, FaultInjector::new(hash(seed, 1))),
    );
}

/// Carries one direction of a connection, including its end.
async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    conditions: impl Fn() -> Conditions,
    mut injector: FaultInjector,
) -> io::Result<()> {
    let mut buffer = vec![0; SEGMENT_BYTES_MAX];
    let mut queue: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
    let mut has_ended = false;
    loop {
        let is_cut = conditions().is_cut;
        if !is_cut && let Some((_, bytes)) = queue.pop_front_if(|(due, _)| *due <= Instant::now()) {
            to.write_all(&bytes).await?;
            continue;
        }
        if has_ended && is_cut {
            queue.clear();
        } else if has_ended && queue.is_empty() {
            return to.shutdown().await;
        }
        let wake =
            if is_cut { Some(Instant::now() + POLL_INTERVAL) } else { queue.front().map(|(due, _)| *due) };
        tokio::select! {
            () = sleep_until(wake.unwrap_or_else(Instant::now)), if wake.is_some() => {}
            read = from.read(&mut buffer), if !has_ended && queue.len() < SEGMENTS_MAX => match read {
                Ok(0) | Err(_) => has_ended = true,
                Ok(len) => {
                    let due = Instant::now() + next_delay(&mut injector, conditions());
                    queue.push_back((due, buffer[..len].to_vec()));
                }
            },
        }
    }
}

fn next_delay(injector: &mut FaultInjector, conditions: Conditions) -> Duration {
    let mut arrivals = injector.next_arrivals(&Conditions { is_cut: false, ..conditions });
    let intact = arrivals.find(|copy| copy.flipped_bit.is_none());
    intact.map_or(conditions.delay + RETRANSMISSION_DELAY, |copy| copy.after)
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::relay::Relay;

    const TIMEOUT: Duration = Duration::from_secs(5);
    /// Long enough for bytes to arrive on loopback.
    const SILENCE_WAIT: Duration = Duration::from_millis(100);

    /// Returns a relay, and the client's and the target's end of a connection through it.
    async fn relayed_connection() -> (Relay, TcpStream, TcpStream) {
        let target = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let relay = Relay::start(target.local_addr().expect("bound"), 7).await.expect("a free port");
        let near = TcpStream::connect(relay.address()).await.expect("loopback");
        let (far, _) = target.accept().await.expect("loopback");
        (relay, near, far)
    }

    /// Returns the next bytes, which are empty at the stream's end.
    async fn read_within(stream: &mut TcpStream, within: Duration) -> Option<Vec<u8>> {
        let mut buffer = [0; 100];
        let len = timeout(within, stream.read(&mut buffer)).await.ok()?.expect("loopback");
        Some(buffer[..len].to_vec())
    }

    #[tokio::test]
    async fn cut_stalls_one_direction_until_cleared() {
        let (relay, mut near, mut far) = relayed_connection().await;
        relay.link().set(Direction::FromTarget, Conditions::CUT);
        far.write_all(b"stalls").await.expect("loopback");
        near.write_all(b"passes").await.expect("loopback");
        assert_eq!(read_within(&mut far, TIMEOUT).await, Some(b"passes".to_vec()));
        assert_eq!(read_within(&mut near, SILENCE_WAIT).await, None);
        relay.link().clear();
        assert_eq!(read_within(&mut near, TIMEOUT).await, Some(b"stalls".to_vec()));
    }

    #[tokio::test(start_paused = true)]
    async fn cut_hides_a_close_and_loses_the_bytes_before_it() {
        let (link, sender) = (LinkControl::default(), SocketAddr::from(([127, 0, 0, 1], 1)));
        link.cut();
        let mut arrived = Vec::new();
        {
            let conditions = || link.conditions_for(sender, Direction::FromTarget);
            let mut forwarding =
                std::pin::pin!(forward(&b"lost"[..], &mut arrived, conditions, FaultInjector::new(7)));
            assert!(timeout(TIMEOUT, &mut forwarding).await.is_err(), "the close is hidden");
            link.clear();
            forwarding.await.expect("a vector takes everything");
        }
        assert_eq!(arrived, b"");
    }

    #[tokio::test(start_paused = true)]
    async fn other_faults_only_delay_bytes() {
        let sent: Vec<u8> = (0..20 * SEGMENT_BYTES_MAX).map(|index| (index % 251) as u8).collect();
        let delay = Duration::from_millis(50);
        let slow = Conditions { delay, duplication: 0.5, ..Conditions::default() };
        for (conditions, expected) in [
            (slow, delay),
            (Conditions { loss: 0.5, ..slow }, delay + RETRANSMISSION_DELAY),
            (Conditions { corruption: 0.5, ..slow }, delay + RETRANSMISSION_DELAY),
        ] {
            let (started, mut arrived) = (Instant::now(), Vec::new());
            forward(&sent[..], &mut arrived, || conditions, FaultInjector::new(7))
                .await
                .expect("it is written");
            assert!(arrived == sent, "{conditions:?}");
            assert_eq!(started.elapsed(), expected, "{conditions:?}");
        }
    }
}
