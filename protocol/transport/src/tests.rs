//! Two endpoints of quinn on a wire in memory. The clock advances only while both wait for a timer.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, ClientConfig, Connection, EndpointConfig, ServerConfig, UdpPoller};
use quire_protocol::limits;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// One end of the wire.
#[derive(Debug)]
struct FakeSocket {
    address: SocketAddr,
    to_peer: mpsc::UnboundedSender<(SocketAddr, Vec<u8>)>,
    from_peer: Mutex<mpsc::UnboundedReceiver<(SocketAddr, Vec<u8>)>>,
    /// Other tasks run after each received datagram.
    must_yield: AtomicBool,
    /// How many datagrams each call has sent.
    calls: Mutex<Vec<usize>>,
    /// Whether the first attempt of every send finds the buffer full, until the sender waits for room.
    is_tight: AtomicBool,
    has_room: AtomicBool,
    is_full: AtomicBool,
}

fn fake_socket_pair() -> [Arc<FakeSocket>; 2] {
    let ((to_first, at_first), (to_second, at_second)) =
        (mpsc::unbounded_channel(), mpsc::unbounded_channel());
    [(1, to_second, at_first), (2, to_first, at_second)].map(|(port, to_peer, from_peer)| {
        Arc::new(FakeSocket {
            address: ([127, 0, 0, 1], port).into(),
            to_peer,
            from_peer: Mutex::new(from_peer),
            must_yield: AtomicBool::default(),
            calls: Mutex::default(),
            is_tight: AtomicBool::default(),
            has_room: AtomicBool::default(),
            is_full: AtomicBool::default(),
        })
    })
}

impl AsyncUdpSocket for FakeSocket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if self.is_tight.load(Ordering::Relaxed) && !self.has_room.swap(false, Ordering::Relaxed) {
            self.is_full.store(true, Ordering::Relaxed);
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let datagrams = transmit.contents.chunks(transmit.segment_size.unwrap_or(usize::MAX));
        self.calls.lock().expect("no panic").push(datagrams.len());
        datagrams.for_each(|datagram| drop(self.to_peer.send((self.address, datagram.to_vec()))));
        Ok(())
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        if self.must_yield.swap(false, Ordering::Relaxed) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let received = ready!(self.from_peer.lock().expect("no panic").poll_recv(context));
        let Some((addr, datagram)) = received else { return Poll::Pending };
        let len = datagram.len();
        buffers[0][..len].copy_from_slice(&datagram);
        meta[0] = RecvMeta { addr, len, stride: len, ..RecvMeta::default() };
        self.must_yield.store(true, Ordering::Relaxed);
        Poll::Ready(Ok(1))
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(WritablePoller(self))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn max_transmit_segments(&self) -> usize {
        64
    }
}

#[derive(Debug)]
struct WritablePoller(Arc<FakeSocket>);

impl UdpPoller for WritablePoller {
    fn poll_writable(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.0.is_full.swap(false, Ordering::Relaxed) {
            return Poll::Ready(Ok(()));
        }
        self.0.has_room.store(true, Ordering::Relaxed);
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

struct TestConnection {
    sender: Connection,
    receiver: Connection,
    senders_end: Arc<FakeSocket>,
}

impl TestConnection {
    async fn new(datagram_bytes: u16) -> TestConnection {
        let [senders_end, receivers_end] = fake_socket_pair();
        let mut transport = crate::transport(senders_end.address.ip());
        transport
            .mtu_discovery_config(None)
            .initial_mtu(datagram_bytes)
            .max_concurrent_uni_streams(9u8.into());
        let (transport, (mut client, mut server)) = (Arc::new(transport), tls_configs());
        client.transport_config(Arc::clone(&transport));
        server.transport_config(transport);
        let mut config = EndpointConfig::default();
        config.max_udp_payload_size(datagram_bytes).expect("a legal size");

        let address = receivers_end.address;
        let listening = crate::endpoint(config.clone(), Some(server), receivers_end).expect("a runtime");
        let calling = crate::endpoint(config, None, senders_end.clone()).expect("a runtime");
        let connecting = calling.connect_with(client, address, "localhost").expect("a valid name");
        let accepting = async { listening.accept().await.expect("it is open").await };
        let (sender, receiver) = tokio::try_join!(connecting, accepting).expect("they trust each other");
        // Lets the handshake's last timers expire.
        tokio::time::sleep(Duration::from_millis(100)).await;
        senders_end.calls.lock().expect("no panic").clear();
        TestConnection { sender, receiver, senders_end }
    }

    /// Sends these chunks, and checks what arrives. Returns how long both ends waited for timers.
    async fn transfer_chunks(&self, mut chunks: Vec<Bytes>) -> Duration {
        let (began, sent) = (Instant::now(), chunks.concat());
        let sending = async {
            let mut stream = self.sender.open_uni().await.expect("it is open");
            stream.write_all_chunks(&mut chunks).await.expect("it is open");
            stream.finish().expect("it is open");
        };
        let receiving =
            async { self.receiver.accept_uni().await.expect("it is open").read_to_end(usize::MAX).await };
        let ((), received) = tokio::join!(sending, receiving);
        assert!(received.expect("it ends in order") == sent, "other bytes arrived");
        assert_eq!(self.sender.stats().path.lost_packets, 0);
        began.elapsed()
    }

    fn take_send_calls(&self) -> Vec<usize> {
        std::mem::take(&mut self.senders_end.calls.lock().expect("no panic"))
    }
}

fn tls_configs() -> (ClientConfig, ServerConfig) {
    let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("a certificate");
    let mut roots = rustls::RootCertStore::empty();
    roots.add(identity.cert.der().clone()).expect("it is well formed");
    let key = identity.signing_key.serialize_der().try_into().expect("it is well formed");
    let (provider, versions) = (Arc::new(crate::provider()), &[&rustls::version::TLS13]);
    let client =
        rustls::ClientConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(versions);
    let client = client.expect("it has TLS 1.3").with_root_certificates(roots).with_no_client_auth();
    let server = rustls::ServerConfig::builder_with_provider(provider).with_protocol_versions(versions);
    let server = server.expect("it has TLS 1.3").with_no_client_auth();
    let server =
        server.with_single_cert(vec![identity.cert.der().clone()], key).expect("they belong together");
    (
        ClientConfig::new(Arc::new(QuicClientConfig::try_from(client).expect("it has AES-128"))),
        ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(server).expect("it has AES-128"))),
    )
}

fn test_payload(len: usize) -> Bytes {
    (0..=250).cycle().take(len).collect()
}

#[tokio::test(start_paused = true)]
async fn small_datagrams_are_sent_forty_per_call_without_delay() {
    let link = TestConnection::new(1400).await;
    assert_eq!(link.transfer_chunks(vec![test_payload(250_000)]).await, Duration::ZERO);
    assert_eq!(link.take_send_calls()[..4], [40; 4]);
}

/// The lengths end a burst after each number of datagrams, also where quinn's task has nothing more to send.
#[tokio::test(start_paused = true)]
async fn blocked_burst_is_sent_when_the_socket_is_writable() {
    let link = TestConnection::new(1400).await;
    link.senders_end.is_tight.store(true, Ordering::Relaxed);
    for datagrams in 1..=90 {
        let pause = link.transfer_chunks(vec![test_payload(datagrams * 1350)]).await;
        assert_eq!(pause, Duration::ZERO, "{datagrams} datagrams");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(link.take_send_calls().contains(&40));
}

#[tokio::test(start_paused = true)]
async fn a_sender_of_pieces_never_waits_for_a_delayed_acknowledgement() {
    const WINDOW_BYTES: usize = 1024 * 1024;
    let chunks = || std::iter::repeat_n(test_payload(WINDOW_BYTES), 8);
    let waited = async |chunks| {
        let link = TestConnection::new(limits::UDP_PAYLOAD_BYTES_MAX).await;
        link.sender.set_send_window(WINDOW_BYTES as u64);
        link.transfer_chunks(chunks).await
    };
    assert_eq!(waited(chunks().flat_map(crate::pieces).collect()).await, Duration::ZERO);
    assert!(waited(chunks().collect()).await > Duration::ZERO, "expected whole chunks to wait");
}
