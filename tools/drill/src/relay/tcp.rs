//! The TCP relay. TCP hides loss, duplication and reordering, so only delay, corruption and cuts apply.
//! During a cut, data waits as it would behind an unplugged cable.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use quire_command::random::hash;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::sleep;

use super::{Conditions, Direction, FaultInjector, LinkControl, SENDERS_MAX, flip};

/// The buffer of one direction of a connection.
const CHUNK_BYTES: usize = 16 * 1024;

/// A relay in front of one TCP address. Dropping it closes every connection.
#[derive(Debug)]
pub struct TcpRelay {
    address: SocketAddr,
    link: LinkControl,
    running: JoinHandle<()>,
}

impl TcpRelay {
    /// Starts a relay to `target` on a free loopback port.
    pub async fn start(target: SocketAddr, seed: u64) -> io::Result<TcpRelay> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let link = LinkControl::default();
        let running = tokio::spawn(accept(listener, target, seed, link.clone()));
        Ok(TcpRelay { address, link, running })
    }

    /// Returns the address to connect to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the handle to its network conditions. Connections are identified by their source address.
    pub fn link(&self) -> &LinkControl {
        &self.link
    }
}

impl Drop for TcpRelay {
    fn drop(&mut self) {
        self.running.abort();
    }
}

async fn accept(listener: TcpListener, target: SocketAddr, seed: u64, link: LinkControl) {
    let mut connections = JoinSet::new();
    let mut accepted = 0;
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => {}
            connection = listener.accept(), if connections.len() < SENDERS_MAX => {
                let Ok((stream, from)) = connection else { continue };
                connections.spawn(carry(stream, from, target, hash(seed, accepted), link.clone()));
                accepted += 1;
            }
        }
    }
}

/// Forwards a connection until both sides have closed, or one fails.
async fn carry(stream: TcpStream, from: SocketAddr, target: SocketAddr, seed: u64, link: LinkControl) {
    link.open(from, Direction::ToTarget).await;
    // If the target is down, the client sees a closed connection.
    let Ok(onwards) = TcpStream::connect(target).await else { return };
    let ((near_read, near_write), (far_read, far_write)) = (stream.into_split(), onwards.into_split());
    let there = Lane {
        link: link.clone(),
        from,
        direction: Direction::ToTarget,
        injector: FaultInjector::new(hash(seed, 0)),
    };
    let back =
        Lane { link, from, direction: Direction::FromTarget, injector: FaultInjector::new(hash(seed, 1)) };
    // An error in either direction closes both.
    let _ = tokio::try_join!(there.run(near_read, far_write), back.run(far_read, near_write));
}

/// One direction of a connection.
struct Lane {
    link: LinkControl,
    from: SocketAddr,
    direction: Direction,
    injector: FaultInjector,
}

impl Lane {
    async fn run(mut self, mut reader: OwnedReadHalf, mut writer: OwnedWriteHalf) -> io::Result<()> {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let len = reader.read(&mut buffer).await?;
            let conditions = self.link.open(self.from, self.direction).await;
            if len == 0 {
                return writer.shutdown().await;
            }
            // Ignore the faults that TCP hides.
            let felt = Conditions { loss: 0.0, duplication: 0.0, reordering: 0.0, ..conditions };
            for copy in self.injector.decide(&felt) {
                sleep(copy.after).await;
                copy.flipped_bit.into_iter().for_each(|bit| flip(&mut buffer[..len], bit));
                // A cut that started during the delay also holds this data back.
                self.link.open(self.from, self.direction).await;
                writer.write_all(&buffer[..len]).await?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use tokio::time::timeout;

    const SOON: Duration = Duration::from_secs(5);
    const A_WHILE: Duration = Duration::from_millis(100);

    async fn pair() -> (TcpRelay, TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a socket");
        let relay = TcpRelay::start(listener.local_addr().expect("bound"), 7).await.expect("a socket");
        let near = TcpStream::connect(relay.address()).await.expect("the relay listens");
        let (far, _) = timeout(SOON, listener.accept()).await.expect("it arrives in time").expect("loopback");
        (relay, near, far)
    }

    #[tokio::test]
    async fn bytes_and_eof_pass_both_ways() {
        let (_relay, mut near, mut far) = pair().await;
        let long: Vec<u8> = (0..100_000u32).map(|number| number as u8).collect();
        let (sent, got) = tokio::join!(
            async {
                near.write_all(&long).await.expect("it is read");
                near.shutdown().await
            },
            async {
                let mut got = Vec::new();
                far.read_to_end(&mut got).await.expect("it ends");
                got
            }
        );
        sent.expect("loopback");
        assert_eq!(got, long);
        far.write_all(b"answer").await.expect("the other way is open");
        drop(far);
        let mut answer = String::new();
        timeout(SOON, near.read_to_string(&mut answer)).await.expect("it ends").expect("text");
        assert_eq!(answer, "answer");
    }

    #[tokio::test]
    async fn data_waits_during_a_cut_and_then_arrives() {
        let (relay, mut near, mut far) = pair().await;
        relay.link().cut();
        near.write_all(b"late").await.expect("the relay's system takes it");
        let mut buffer = [0; 4];
        assert!(timeout(A_WHILE, far.read_exact(&mut buffer)).await.is_err());
        relay.link().clear();
        timeout(SOON, far.read_exact(&mut buffer)).await.expect("it arrives in time").expect("loopback");
        assert_eq!(&buffer, b"late");
    }

    #[tokio::test]
    async fn corruption_flips_one_bit_and_loss_is_ignored() {
        let (relay, mut near, mut far) = pair().await;
        let conditions = Conditions { loss: 1.0, duplication: 1.0, corruption: 1.0, ..Conditions::default() };
        relay.link().set(Direction::ToTarget, conditions);
        near.write_all(b"word").await.expect("it is read");
        near.shutdown().await.expect("loopback");
        let mut got = Vec::new();
        timeout(SOON, far.read_to_end(&mut got)).await.expect("it ends").expect("loopback");
        let flipped: u32 = got.iter().zip(b"word").map(|(a, b)| (a ^ b).count_ones()).sum();
        assert_eq!((got.len(), flipped), (4, 1));
    }
}
