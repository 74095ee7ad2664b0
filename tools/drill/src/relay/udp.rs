//! The UDP relay. Like a NAT, it gives each sender its own socket towards the target.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use quire_command::random::hash;
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep_until};

use super::{Conditions, Direction, FaultInjector, LinkControl, QUEUED_MAX, SENDERS_MAX, flip_bit};

const DATAGRAM_BYTES_MAX: usize = 65_536;
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(1);

type ForwardFn = Arc<dyn Fn(&[u8]) + Send + Sync>;

/// A relay in front of one UDP address. Dropping it stops it.
#[derive(Debug)]
pub struct UdpRelay {
    address: SocketAddr,
    link: LinkControl,
    running: JoinHandle<()>,
}

impl UdpRelay {
    /// Starts a relay to `target` on a free loopback port.
    pub async fn start(target: SocketAddr, seed: u64) -> io::Result<UdpRelay> {
        let socket = Arc::new(UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?);
        let address = socket.local_addr()?;
        // `try_send` fails until the socket has been reported writable once.
        socket.writable().await?;
        let link = LinkControl::default();
        let relaying =
            RelayTask { socket, target, seed, link: link.clone(), senders: BTreeMap::new(), known: 0 };
        Ok(UdpRelay { address, link, running: tokio::spawn(relaying.run()) })
    }

    /// Returns the address to send to.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the handle to the relay's network conditions.
    pub fn link(&self) -> &LinkControl {
        &self.link
    }
}

impl Drop for UdpRelay {
    fn drop(&mut self) {
        self.running.abort();
    }
}

struct RelayTask {
    socket: Arc<UdpSocket>,
    target: SocketAddr,
    seed: u64,
    link: LinkControl,
    senders: BTreeMap<SocketAddr, SenderPath>,
    /// The number of senders so far, which seeds the next one's faults.
    known: u64,
}

/// One sender's path to the target. A background task runs the return path.
struct SenderPath {
    to_target: OneWayLink,
    last_active: Instant,
    /// The tasks that relay this sender's datagrams; aborted when the sender is dropped.
    _tasks: JoinSet<()>,
}

impl RelayTask {
    async fn run(mut self) {
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            // Such an error refers to an earlier datagram that was sent to a closed port.
            let Ok((len, from)) = self.socket.recv_from(&mut buffer).await else {
                tokio::time::sleep(PAUSE_AFTER_ERROR).await;
                continue;
            };
            let conditions = self.link.conditions_for(from, Direction::ToTarget);
            match self.find_or_add_sender(from).await {
                Ok(sender) => sender.to_target.forward(&buffer[..len], &conditions),
                Err(error) => tracing::warn!(%error, %from, "no socket for a sender: its datagram is lost"),
            }
        }
    }

    async fn find_or_add_sender(&mut self, from: SocketAddr) -> io::Result<&mut SenderPath> {
        if !self.senders.contains_key(&from) {
            let sender = self.new_sender(from).await?;
            self.evict_idle_sender();
            self.senders.insert(from, sender);
        }
        let sender = self.senders.get_mut(&from).expect("it is there, or was just added");
        sender.last_active = Instant::now();
        Ok(sender)
    }

    async fn new_sender(&mut self, from: SocketAddr) -> io::Result<SenderPath> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        socket.connect(self.target).await?;
        socket.writable().await?;
        let socket = Arc::new(socket);
        let seed = hash(self.seed, self.known);
        self.known += 1;
        let mut tasks = JoinSet::new();
        let to_target = OneWayLink::new(FaultInjector::new(hash(seed, 0)), &mut tasks, {
            let socket = Arc::clone(&socket);
            move |bytes| drop(socket.try_send(bytes))
        });
        let mut from_target = OneWayLink::new(FaultInjector::new(hash(seed, 1)), &mut tasks, {
            let socket = Arc::clone(&self.socket);
            move |bytes| drop(socket.try_send_to(bytes, from))
        });
        let link = self.link.clone();
        tasks.spawn(async move {
            let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
            loop {
                match socket.recv(&mut buffer).await {
                    Ok(len) => {
                        from_target
                            .forward(&buffer[..len], &link.conditions_for(from, Direction::FromTarget));
                    }
                    // The target is down, but a killed broker will be restarted.
                    Err(_) => tokio::time::sleep(PAUSE_AFTER_ERROR).await,
                }
            }
        });
        Ok(SenderPath { to_target, last_active: Instant::now(), _tasks: tasks })
    }

    fn evict_idle_sender(&mut self) {
        if self.senders.len() < SENDERS_MAX {
            return;
        }
        let silent = self.senders.iter().min_by_key(|(_, sender)| sender.last_active).map(|(from, _)| *from);
        silent.and_then(|from| self.senders.remove(&from));
    }
}

/// One direction of one sender. Undelayed datagrams are sent at once, or dropped if the socket is full.
struct OneWayLink {
    injector: FaultInjector,
    send: ForwardFn,
    late: mpsc::Sender<(Instant, Vec<u8>)>,
}

impl OneWayLink {
    fn new(
        injector: FaultInjector,
        tasks: &mut JoinSet<()>,
        send: impl Fn(&[u8]) + Send + Sync + 'static,
    ) -> OneWayLink {
        let send: ForwardFn = Arc::new(send);
        let (late, queue) = mpsc::channel(QUEUED_MAX);
        tasks.spawn(deliver_delayed(queue, Arc::clone(&send)));
        OneWayLink { injector, send, late }
    }

    fn forward(&mut self, bytes: &[u8], conditions: &Conditions) {
        for copy in self.injector.next_arrivals(conditions) {
            if copy.after.is_zero() && copy.flipped_bit.is_none() {
                (self.send)(bytes);
                continue;
            }
            let mut bytes = bytes.to_vec();
            copy.flipped_bit.into_iter().for_each(|bit| flip_bit(&mut bytes, bit));
            // A full queue drops the datagram.
            let _ = self.late.try_send((Instant::now() + copy.after, bytes));
        }
    }
}

/// Sends each delayed datagram when it is due. Ties are sent in arrival order.
async fn deliver_delayed(mut queue: mpsc::Receiver<(Instant, Vec<u8>)>, send: ForwardFn) {
    let mut waiting: BinaryHeap<Reverse<(Instant, u64, Vec<u8>)>> = BinaryHeap::new();
    let mut arrived = 0;
    loop {
        let due = waiting.peek().map(|Reverse((due, ..))| *due);
        tokio::select! {
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                if let Some(Reverse((_, _, bytes))) = waiting.pop() {
                    send(&bytes);
                }
            }
            late = queue.recv(), if waiting.len() < QUEUED_MAX => {
                let Some((due, bytes)) = late else { return };
                waiting.push(Reverse((due, arrived, bytes)));
                arrived += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::timeout;

    const TIMEOUT: Duration = Duration::from_secs(5);
    /// Long enough for a datagram to arrive on loopback.
    const SILENCE_WAIT: Duration = Duration::from_millis(100);

    struct RelayedSockets {
        relay: UdpRelay,
        near: UdpSocket,
        far: UdpSocket,
        /// The source address that `far` sees for `near`.
        near_from_far: SocketAddr,
    }

    async fn relayed_sockets() -> RelayedSockets {
        let far = UdpSocket::bind("127.0.0.1:0").await.expect("a socket");
        let relay = UdpRelay::start(far.local_addr().expect("bound"), 7).await.expect("a socket");
        let near = UdpSocket::bind("127.0.0.1:0").await.expect("a socket");
        near.connect(relay.address()).await.expect("loopback");
        near.send(b"hello").await.expect("loopback");
        let mut buffer = [0; 100];
        let (_, near_from_far) = timeout(TIMEOUT, far.recv_from(&mut buffer))
            .await
            .expect("it arrives in time")
            .expect("loopback");
        RelayedSockets { relay, near, far, near_from_far }
    }

    impl RelayedSockets {
        async fn send_to_target(&self, bytes: &[u8]) {
            self.near.send(bytes).await.expect("loopback");
        }

        async fn send_back(&self, bytes: &[u8]) {
            self.far.send_to(bytes, self.near_from_far).await.expect("loopback");
        }
    }

    async fn recv_within(socket: &UdpSocket, within: Duration) -> Option<Vec<u8>> {
        let mut buffer = [0; 100];
        let len = timeout(within, socket.recv(&mut buffer)).await.ok()?.expect("loopback");
        Some(buffer[..len].to_vec())
    }

    #[tokio::test]
    async fn datagrams_pass_both_ways() {
        let pair = relayed_sockets().await;
        pair.send_to_target(b"one").await;
        assert_eq!(recv_within(&pair.far, TIMEOUT).await.as_deref(), Some(&b"one"[..]));
        pair.send_back(b"two").await;
        assert_eq!(recv_within(&pair.near, TIMEOUT).await.as_deref(), Some(&b"two"[..]));
    }

    #[tokio::test]
    async fn cut_drops_one_or_both_directions_until_cleared() {
        let pair = relayed_sockets().await;
        pair.relay.link().set(Direction::FromTarget, Conditions::CUT);
        pair.send_back(b"lost").await;
        pair.send_to_target(b"passes").await;
        assert_eq!(recv_within(&pair.far, TIMEOUT).await.as_deref(), Some(&b"passes"[..]));
        assert_eq!(recv_within(&pair.near, SILENCE_WAIT).await, None);
        pair.relay.link().cut();
        pair.send_to_target(b"lost").await;
        assert_eq!(recv_within(&pair.far, SILENCE_WAIT).await, None);
        pair.relay.link().clear();
        pair.send_to_target(b"again").await;
        assert_eq!(recv_within(&pair.far, TIMEOUT).await.as_deref(), Some(&b"again"[..]));
    }

    #[tokio::test]
    async fn one_sender_can_be_cut_off_alone() {
        let pair = relayed_sockets().await;
        let near = pair.near.local_addr().expect("bound");
        pair.relay.link().set_for_sender(near, Direction::ToTarget, Conditions::CUT);
        pair.send_to_target(b"lost").await;
        let other = UdpSocket::bind("127.0.0.1:0").await.expect("a socket");
        other.send_to(b"passes", pair.relay.address()).await.expect("loopback");
        assert_eq!(recv_within(&pair.far, TIMEOUT).await.as_deref(), Some(&b"passes"[..]));
        assert_eq!(recv_within(&pair.far, SILENCE_WAIT).await, None);
    }

    #[tokio::test]
    async fn delay_duplication_and_corruption_apply() {
        let pair = relayed_sockets().await;
        let delay = Duration::from_millis(50);
        pair.relay.link().set(
            Direction::ToTarget,
            Conditions { delay, duplication: 1.0, corruption: 1.0, ..Conditions::default() },
        );
        let sent = Instant::now();
        pair.send_to_target(b"word").await;
        for _ in 0..2 {
            let bytes = recv_within(&pair.far, TIMEOUT).await.expect("both copies arrive");
            let flipped: u32 = bytes.iter().zip(b"word").map(|(a, b)| (a ^ b).count_ones()).sum();
            assert_eq!((bytes.len(), flipped), (4, 1));
        }
        assert!(sent.elapsed() >= delay);
        assert_eq!(recv_within(&pair.far, SILENCE_WAIT).await, None);
    }

    #[tokio::test]
    async fn reordering_changes_order_without_loss() {
        let pair = relayed_sockets().await;
        let conditions = Conditions { reordering: 0.5, ..Conditions::default() };
        pair.relay.link().set(Direction::ToTarget, conditions);
        for number in 0..50u8 {
            pair.send_to_target(&[number]).await;
        }
        let mut arrived = Vec::new();
        for _ in 0..50 {
            arrived.extend(recv_within(&pair.far, TIMEOUT).await.expect("no datagram is lost"));
        }
        assert!(!arrived.is_sorted(), "some are overtaken");
        arrived.sort_unstable();
        assert_eq!(arrived, (0..50).collect::<Vec<u8>>());
    }
}
