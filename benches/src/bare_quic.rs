//! The transport baseline: incompressible bytes over tuned, bare quinn between two processes.
//!
//! The server runs in a child process. The client opens bidirectional streams and requests one upload or
//! download on each. Both sides only count the bytes.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{RecvStream, VarInt};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::task::JoinSet;

use crate::child::{self, Child, Role};
use crate::incompressible_bytes;

const ALPN: &[u8] = b"bare";
/// A request is a direction byte and a 64-bit byte count.
const REQUEST_BYTES: usize = 9;

/// The QUIC settings, which are the same on both ends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tuning {
    /// Largest UDP payload (bytes).
    pub datagram_bytes: u16,
    /// Whether UDP segmentation offload is used.
    pub offload: bool,
    /// The initial congestion window (bytes).
    pub congestion_window_bytes: u64,
    /// Most bytes sent and not yet acknowledged.
    pub send_window_bytes: u64,
    /// A stream's receive window (bytes). The connection's is four times as large.
    pub stream_window_bytes: u32,
    /// The ack-eliciting threshold (packets); 0 keeps quinn's default of acknowledging every second packet.
    pub acknowledged_together: u32,
    /// The requested socket buffer size (bytes); 0 keeps the system's default.
    pub socket_buffer_bytes: usize,
    /// Bytes per write to quinn.
    pub write_bytes: usize,
    /// Whether each process uses a single-threaded runtime instead of a thread per core.
    pub single_thread: bool,
}

impl Default for Tuning {
    fn default() -> Tuning {
        Tuning {
            datagram_bytes: quire_protocol::limits::UDP_PAYLOAD_BYTES_MAX,
            offload: true,
            congestion_window_bytes: 1 << 20,
            // A small window stays in the CPU caches, and is a quarter faster than 8 MiB.
            send_window_bytes: 1 << 20,
            stream_window_bytes: 4 << 20,
            acknowledged_together: 4,
            socket_buffer_bytes: 8 << 20,
            write_bytes: 256 << 10,
            single_thread: false,
        }
    }
}

/// The connection is idle during Quire's runs, which take longer than quinn's idle timeout.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// The direction of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Direction {
    /// From this process to the child, like produced records.
    Up,
    /// From the child to this process, like consumed records.
    Down,
}

/// The address and certificate that the server reports to its parent.
#[derive(Debug, Serialize, Deserialize)]
struct ServerInfo {
    address: SocketAddr,
    certificate_pem: String,
}

/// A connection to the server process.
#[derive(Debug)]
pub struct BareQuic {
    connection: quinn::Connection,
    payload: Bytes,
    _endpoint: quinn::Endpoint,
    _child: Child,
}

impl BareQuic {
    /// Starts the server process and connects with TLS 1.3, preferring AES-128-GCM as Quire does.
    ///
    /// # Errors
    /// If the process, sockets or the handshake fail.
    pub async fn start(tuning: &Tuning) -> Result<BareQuic> {
        let (child, info) = Child::start::<ServerInfo>(&Role::BareQuic(tuning.clone()))?;
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(info.certificate_pem.as_bytes())?)?;
        let mut tls = rustls::ClientConfig::builder_with_provider(Arc::new(quire_transport::provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_root_certificates(roots)
            .with_no_client_auth();
        tls.alpn_protocols = vec![ALPN.to_vec()];
        let mut client = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls)?));
        client.transport_config(Arc::new(tuning.transport_config()?));
        let endpoint = tuning.endpoint(None)?;
        let connection = endpoint.connect_with(client, info.address, "localhost")?.await?;
        let payload = incompressible_bytes(tuning.write_bytes, 3);
        Ok(BareQuic { connection, payload, _endpoint: endpoint, _child: child })
    }

    /// Sends `bytes` over `streams` concurrent streams. Returns the time until the receiver has read all.
    ///
    /// # Errors
    /// If the connection fails or bytes are missing.
    pub async fn transfer(&self, direction: Direction, bytes: u64, streams: u64) -> Result<Duration> {
        let start = Instant::now();
        let mut transfers = JoinSet::new();
        for _ in 0..streams {
            let (connection, payload) = (self.connection.clone(), self.payload.clone());
            transfers.spawn(async move {
                request_transfer(&connection, direction, bytes / streams, &payload).await
            });
        }
        while let Some(transfer) = transfers.join_next().await {
            transfer??;
        }
        Ok(start.elapsed())
    }
}

async fn request_transfer(
    connection: &quinn::Connection,
    direction: Direction,
    bytes: u64,
    payload: &Bytes,
) -> Result<()> {
    let (mut send, mut receive) = connection.open_bi().await?;
    let mut request = [0; REQUEST_BYTES];
    request[0] = direction as u8;
    request[1..].copy_from_slice(&bytes.to_le_bytes());
    send.write_all(&request).await?;
    let moved = match direction {
        Direction::Up => {
            send_payload(&mut send, bytes, payload).await?;
            let mut counted = [0; 8];
            receive.read_exact(&mut counted).await?;
            u64::from_le_bytes(counted)
        }
        Direction::Down => drain_stream(&mut receive).await?,
    };
    ensure!(moved == bytes, "{moved} of {bytes} bytes arrived");
    Ok(())
}

async fn serve_transfer(mut send: quinn::SendStream, mut receive: RecvStream, payload: Bytes) -> Result<()> {
    let mut request = [0; REQUEST_BYTES];
    receive.read_exact(&mut request).await?;
    let bytes = u64::from_le_bytes(request[1..].try_into()?);
    if request[0] == Direction::Up as u8 {
        let counted = drain_stream(&mut receive).await?;
        send.write_all(&counted.to_le_bytes()).await?;
        send.finish()?;
    } else {
        send_payload(&mut send, bytes, &payload).await?;
    }
    // Wait until the peer has acknowledged everything.
    send.stopped().await?;
    Ok(())
}

async fn send_payload(send: &mut quinn::SendStream, bytes: u64, payload: &Bytes) -> Result<()> {
    let mut left = bytes;
    while left > 0 {
        let now = left.min(payload.len() as u64);
        send.write_chunk(payload.slice(..now as usize)).await?;
        left -= now;
    }
    Ok(send.finish()?)
}

async fn drain_stream(receive: &mut RecvStream) -> Result<u64> {
    let mut chunks = vec![Bytes::new(); 64];
    let mut total = 0;
    while let Some(count) = receive.read_chunks(&mut chunks).await? {
        total += chunks[..count].iter().map(|chunk| chunk.len() as u64).sum::<u64>();
        chunks[..count].fill(Bytes::new());
    }
    Ok(total)
}

/// Runs the server, in the child process.
pub(crate) async fn serve(tuning: &Tuning) -> Result<()> {
    let identity = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()])?;
    let key = PrivateKeyDer::try_from(identity.signing_key.serialize_der()).map_err(anyhow::Error::msg)?;
    let mut tls = rustls::ServerConfig::builder_with_provider(Arc::new(quire_transport::provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_no_client_auth()
        .with_single_cert(vec![identity.cert.der().clone()], key)?;
    tls.alpn_protocols = vec![ALPN.to_vec()];
    let mut server = quinn::ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls)?));
    server.transport_config(Arc::new(tuning.transport_config()?));
    let endpoint = tuning.endpoint(Some(server))?;
    let info = ServerInfo { address: endpoint.local_addr()?, certificate_pem: identity.cert.pem() };
    let payload = incompressible_bytes(tuning.write_bytes, 5);
    let serving = tokio::spawn(async move {
        while let Some(incoming) = endpoint.accept().await {
            tokio::spawn(serve_connection(incoming, payload.clone()));
        }
    });
    child::report_ready_and_wait(&info).await?;
    serving.abort();
    Ok(())
}

async fn serve_connection(incoming: quinn::Incoming, payload: Bytes) -> Result<()> {
    let connection = incoming.await?;
    loop {
        let (send, receive) = connection.accept_bi().await?;
        tokio::spawn(serve_transfer(send, receive, payload.clone()));
    }
}

impl Tuning {
    fn endpoint(&self, server: Option<quinn::ServerConfig>) -> Result<quinn::Endpoint> {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
        if self.socket_buffer_bytes > 0 {
            // The kernel caps these at its configured maximum.
            socket.set_send_buffer_size(self.socket_buffer_bytes)?;
            socket.set_recv_buffer_size(self.socket_buffer_bytes)?;
        }
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
        socket.set_nonblocking(true)?;
        let mut config = quinn::EndpointConfig::default();
        config.max_udp_payload_size(self.datagram_bytes).context("a legal payload size")?;
        Ok(quire_transport::endpoint(config, server, quire_transport::socket(socket.into())?)?)
    }

    fn transport_config(&self) -> Result<quinn::TransportConfig> {
        let mut congestion = quinn::congestion::CubicConfig::default();
        congestion.initial_window(self.congestion_window_bytes);
        let mut discovery = quinn::MtuDiscoveryConfig::default();
        discovery.upper_bound(self.datagram_bytes);
        let mut transport = quinn::TransportConfig::default();
        transport
            .keep_alive_interval(Some(KEEP_ALIVE_INTERVAL))
            .congestion_controller_factory(Arc::new(congestion))
            .mtu_discovery_config(Some(discovery))
            .enable_segmentation_offload(self.offload)
            .stream_receive_window(VarInt::from_u32(self.stream_window_bytes))
            .receive_window(VarInt::from_u32(4 * self.stream_window_bytes))
            .send_window(self.send_window_bytes)
            .initial_rtt(Duration::from_millis(50));
        if self.acknowledged_together > 0 {
            let mut acknowledgements = quinn::AckFrequencyConfig::default();
            acknowledgements
                .ack_eliciting_threshold(VarInt::from_u32(self.acknowledged_together))
                .max_ack_delay(Some(Duration::from_millis(5)));
            transport.ack_frequency_config(Some(acknowledgements));
        }
        Ok(transport)
    }
}
