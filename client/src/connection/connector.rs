//! Handshakes over QUIC and TCP: only TLS 1.3 and the profile's CA, no early data, and the broker's window and datagram sizes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::{BoxFuture, join, join_all};
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ConnectionError, Endpoint, EndpointConfig, IdleTimeout, TransportConfig, VarInt};
use quire_protocol::sync::lock;
use quire_protocol::{BrokerId, limits, stream};
use quire_transport::{Connection, tcp};
use rustls::crypto::CryptoProvider;
use rustls::{CipherSuite, RootCertStore};
use rustls_pki_types::ServerName;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::config::{Address, Cipher, ClientConfig, Transport};
use crate::error::Error;
use crate::profile::Profile;

/// One UDP socket for each family, made when it is first needed, and the settings for every connection.
#[derive(Debug)]
pub(crate) struct Connector {
    identity: Arc<ClientIdentity>,
    idle_timeout: Duration,
    v4: Mutex<Option<Endpoint>>,
    v6: Mutex<Option<Endpoint>>,
    tcp: Mutex<tcp::Endpoint>,
}

/// A client's credentials and its cluster. The connections of its heartbeat thread share them.
#[derive(Debug)]
struct ClientIdentity {
    /// Replaced when the certificate is renewed, or the profile's file changes.
    credentials: ArcSwap<Credentials>,
    /// Whether a changed file has replaced the profile that the client was built with.
    is_reloaded: AtomicBool,
    first_connection: OnceLock<ConnectionInfo>,
}

/// The two ends of a connection, and its transport.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionInfo {
    pub cluster_id: String,
    pub principal: String,
    pub broker: BrokerId,
    pub transport: Transport,
    pub has_lost_controller: bool,
}

/// A profile, and the TLS configurations with its certificates.
#[derive(Debug)]
struct Credentials {
    profile: Profile,
    quic: quinn::ClientConfig,
    tcp: Arc<rustls::ClientConfig>,
}

impl Credentials {
    fn new(profile: &Profile, config: &ClientConfig) -> Result<Credentials, Error> {
        let tcp = Arc::new(tls_config(profile, config.cipher)?);
        let quic = quinn::ClientConfig::new(Arc::new(quic_config(Arc::clone(&tcp))?));
        Ok(Credentials { profile: profile.clone(), quic, tcp })
    }
}

impl Connector {
    pub(crate) fn new(profile: &Profile, config: &ClientConfig) -> Result<Connector, Error> {
        let identity = ClientIdentity {
            credentials: ArcSwap::from_pointee(Credentials::new(profile, config)?),
            is_reloaded: AtomicBool::new(false),
            first_connection: OnceLock::new(),
        };
        Ok(Connector::of_identity(Arc::new(identity), config))
    }

    /// Returns a connector for another runtime.
    pub(crate) fn with_own_sockets(&self, config: &ClientConfig) -> Connector {
        Connector::of_identity(Arc::clone(&self.identity), config)
    }

    fn of_identity(identity: Arc<ClientIdentity>, config: &ClientConfig) -> Connector {
        Connector {
            identity,
            idle_timeout: config.idle_timeout.clamp(IDLE_TIMEOUT_MIN, limits::IDLE_TIME_MAX),
            v4: Mutex::new(None),
            v6: Mutex::new(None),
            tcp: Mutex::default(),
        }
    }

    /// Returns the profile with the newest certificate.
    pub(crate) fn profile(&self) -> Profile {
        self.identity.credentials.load().profile.clone()
    }

    /// Connects with this profile's certificates from now on.
    pub(crate) fn replace(&self, profile: &Profile, config: &ClientConfig) -> Result<(), Error> {
        self.identity.credentials.store(Arc::new(Credentials::new(profile, config)?));
        Ok(())
    }

    /// Adopts the profile's file if it has changed. An unusable file leaves the current profile in use.
    pub(crate) async fn reload_profile(&self, config: &ClientConfig) {
        let current = self.profile();
        if current.file().is_none() {
            return;
        }
        let reading = tokio::task::spawn_blocking(move || current.reload().transpose());
        let Ok(Ok(Some(read))) = timeout(config.connect_timeout, reading).await else { return };

        match read.map_err(Error::from).and_then(|profile| Credentials::new(&profile, config)) {
            Ok(new) => {
                // The client's own renewal changes the file too.
                if new.profile != self.identity.credentials.load().profile {
                    tracing::info!("the profile's file has changed, and new connections use it");
                    self.identity.is_reloaded.store(true, Ordering::Release);
                }
                self.identity.credentials.store(Arc::new(new));
            }
            Err(error) => {
                tracing::warn!(%error, "the profile's file is not usable; the previous profile stays in use")
            }
        }
    }

    /// Returns the profile's addresses if a changed file has replaced it.
    pub(crate) fn reloaded_addresses(&self) -> Option<Vec<Address>> {
        if !self.identity.is_reloaded.load(Ordering::Acquire) {
            return None;
        }
        self.identity.credentials.load().profile.parsed_addresses().ok()
    }

    pub(crate) fn first_connection(&self) -> Option<&ConnectionInfo> {
        self.identity.first_connection.get()
    }

    /// Records the first connection, and rejects a later one that a replaced profile has led to another cluster. The client's producer
    /// ids and offsets would be wrong there.
    pub(crate) fn check_cluster(&self, address: &Address, new: &ConnectionInfo) -> Result<(), Error> {
        let first = self.identity.first_connection.get_or_init(|| new.clone());
        if first.cluster_id == new.cluster_id || !self.identity.is_reloaded.load(Ordering::Acquire) {
            return Ok(());
        }
        let why = format!(
            "the profile's file now belongs to cluster {}, not {}: restart the program to use it",
            new.cluster_id, first.cluster_id
        );
        Err(Error::CertificateRefused { address: address.to_string(), why })
    }

    /// Returns the transports to try, in order.
    pub(crate) fn transports(&self) -> &'static [Transport] {
        match self.identity.credentials.load().profile.required_transport() {
            None => &[Transport::Tcp, Transport::Quic],
            Some(Transport::Tcp) => &[Transport::Tcp],
            Some(Transport::Quic) => &[Transport::Quic],
        }
    }

    /// Performs the handshake with `remote`, which `address` resolved to.
    ///
    /// The future is boxed, because every request's future may contain it. Its type nests so deeply that checking whether an
    /// application's future is `Send` would exceed the compiler's recursion limit.
    pub(crate) fn connect(
        &self,
        transport: Transport,
        address: &Address,
        remote: SocketAddr,
    ) -> BoxFuture<'_, Result<Connection, ConnectError>> {
        let credentials = self.identity.credentials.load();
        let name = credentials
            .profile
            .expected_server_name()
            .map_or_else(|| default_server_name(address), str::to_owned);
        match transport {
            Transport::Quic => {
                Box::pin(async move { self.connect_quic(&name, remote).await.map(Connection::Quic) })
            }
            Transport::Tcp => Box::pin(self.connect_tcp(name, remote)),
        }
    }

    async fn connect_tcp(&self, name: String, remote: SocketAddr) -> Result<Connection, ConnectError> {
        let name =
            ServerName::try_from(name).map_err(|error| ConnectError::Unreachable(error.to_string()))?;
        let endpoint = lock(&self.tcp).clone();
        let stream = TcpStream::connect(remote).await.map_err(|error| match error.kind() {
            std::io::ErrorKind::ConnectionRefused => ConnectError::NothingListens,
            _ => ConnectError::Unreachable(error.to_string()),
        })?;
        // This only affects latency, so its error is ignored.
        #[cfg(target_os = "linux")]
        let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(limits::TCP_UNSENT_BYTES_MAX);
        let settings = tcp::Settings {
            stream_window_bytes: limits::STREAM_WINDOW_BYTES,
            connection_window_bytes: limits::CONNECTION_WINDOW_BYTES,
            idle_timeout: self.idle_timeout,
        };
        let tls = Arc::clone(&self.identity.credentials.load().tcp);
        endpoint.connect(stream, tls, name, settings).await.map_err(|error| match error {
            // A tunnel accepts the connection, and closes it if nothing listens at its other end.
            ConnectionError::Reset => {
                ConnectError::Unreachable("the connection was closed during the handshake".into())
            }
            error => ConnectError::Handshake(error),
        })
    }

    async fn connect_quic(&self, name: &str, remote: SocketAddr) -> Result<quinn::Connection, ConnectError> {
        let endpoint = self.find_or_open_endpoint(remote).map_err(ConnectError::Socket)?;
        let mut settings = self.identity.credentials.load().quic.clone();
        settings.transport_config(Arc::new(transport_config(remote, self.idle_timeout)));
        let connecting = endpoint
            .connect_with(settings, remote, name)
            .map_err(|error| ConnectError::Unreachable(error.to_string()))?;
        tokio::select! {
            connected = connecting => connected.map_err(ConnectError::Handshake),
            () = wait_for_port_closed(remote) => Err(ConnectError::NothingListens),
        }
    }

    /// Closes all connections. Close packets leave at once, so QUIC's drain period (seconds) is cut short.
    pub(crate) async fn close(&self) {
        let take = |family: &Mutex<Option<Endpoint>>| lock(family).take();
        let endpoints: Vec<_> = [&self.v4, &self.v6].into_iter().filter_map(take).collect();
        endpoints.iter().for_each(|endpoint| endpoint.close(VarInt::from_u32(0), b"closed"));
        let tcp = std::mem::take(&mut *lock(&self.tcp));
        tcp.close(VarInt::from_u32(0), b"closed");
        let drained = join(join_all(endpoints.iter().map(Endpoint::wait_idle)), tcp.wait_idle());
        let _ = timeout(limits::CLIENT_CLOSE_TIME_MAX, drained).await;
    }

    fn find_or_open_endpoint(&self, remote: SocketAddr) -> std::io::Result<Endpoint> {
        let family = if remote.is_ipv4() { &self.v4 } else { &self.v6 };
        let mut family = lock(family);
        if let Some(endpoint) = &*family {
            return Ok(endpoint.clone());
        }
        let endpoint = open_endpoint(local_address_for(remote))?;
        *family = Some(endpoint.clone());
        Ok(endpoint)
    }
}

const IDLE_TIMEOUT_MIN: Duration = Duration::from_millis(100);
const PORT_PROBE_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) enum ConnectError {
    Socket(std::io::Error),
    Unreachable(String),
    NothingListens,
    Handshake(ConnectionError),
}

fn local_address_for(remote: SocketAddr) -> SocketAddr {
    match remote {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    }
}

/// Returns the name to expect in the certificate: the host, or `localhost` for loopback addresses.
fn default_server_name(address: &Address) -> String {
    match address.host.parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => "localhost".into(),
        _ => address.host.clone(),
    }
}

/// Resolves when the host reports the port as closed (ICMP), which QUIC itself ignores, so that a dead broker
/// is detected without a timeout. Otherwise pends forever.
async fn wait_for_port_closed(remote: SocketAddr) {
    let probe = async {
        let socket = tokio::net::UdpSocket::bind(local_address_for(remote)).await?;
        socket.connect(remote).await?;
        loop {
            // One byte is no QUIC packet: a broker drops it.
            socket.send(&[0]).await?;
            // Repeats the probe, because a stopping broker keeps its socket a little longer.
            match timeout(PORT_PROBE_INTERVAL, socket.recv(&mut [0])).await {
                Ok(answered) => return answered,
                Err(_) => continue,
            }
        }
    };
    match probe.await {
        Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => {}
        _ => std::future::pending().await,
    }
}

fn open_endpoint(local: SocketAddr) -> std::io::Result<Endpoint> {
    let socket = quire_transport::socket(system_socket(local)?.into())?;
    let mut config = EndpointConfig::default();
    config
        .max_udp_payload_size(limits::UDP_PAYLOAD_BYTES_MAX)
        .map_err(|error| std::io::Error::other(error.to_string()))?;
    quire_transport::endpoint(config, None, socket)
}

fn system_socket(local: SocketAddr) -> std::io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(local), Type::DGRAM, Some(Protocol::UDP))?;
    // The kernel may grant smaller buffers. That costs only throughput, so it is no error.
    let _ = quire_transport::enlarge_buffer(|bytes| socket.set_send_buffer_size(bytes));
    let _ = quire_transport::enlarge_buffer(|bytes| socket.set_recv_buffer_size(bytes));
    if let (Ok(send), Ok(receive)) = (socket.send_buffer_size(), socket.recv_buffer_size()) {
        tracing::debug!(send, receive, asked = limits::SOCKET_BUFFER_BYTES, "socket buffers granted");
    }
    socket.bind(&local.into())?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn transport_config(remote: SocketAddr, idle_timeout: Duration) -> TransportConfig {
    let mut transport = quire_transport::transport(remote.ip());
    transport
        .max_idle_timeout(Some(IdleTimeout::try_from(idle_timeout).expect("a few seconds fit")))
        .keep_alive_interval(Some(quire_transport::keep_alive_interval(idle_timeout)));
    transport
}

/// The provider is passed explicitly: a library must not depend on, nor set, the process's default.
fn crypto_provider(cipher: Option<Cipher>) -> CryptoProvider {
    let only = cipher.map(|cipher| match cipher {
        Cipher::Aes128Gcm => CipherSuite::TLS13_AES_128_GCM_SHA256,
        Cipher::Aes256Gcm => CipherSuite::TLS13_AES_256_GCM_SHA384,
        Cipher::ChaCha20Poly1305 => CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
    });
    let mut provider = quire_transport::provider();
    provider.cipher_suites.retain(|suite| only.is_none_or(|only| suite.suite() == only));
    provider
}

/// Initial packets always use AES-128-GCM with a known key (RFC 9001, 5.2), whichever cipher is offered.
fn quic_config(tls: Arc<rustls::ClientConfig>) -> Result<QuicClientConfig, Error> {
    let system = |why: String| Error::System { what: "setting up TLS", why };
    let suites = crypto_provider(Some(Cipher::Aes128Gcm)).cipher_suites;
    let initial = suites.first().and_then(|suite| suite.tls13()?.quic_suite());
    let initial = initial.ok_or_else(|| system("it lacks the cipher that QUIC starts with".into()))?;
    QuicClientConfig::with_initial(tls, initial).map_err(|error| system(error.to_string()))
}

fn tls_config(profile: &Profile, cipher: Option<Cipher>) -> Result<rustls::ClientConfig, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in profile.authority()? {
        roots
            .add(certificate)
            .map_err(|e| profile.field_error("authority", &format!("is not usable: {e}")))?;
    }
    let builder = rustls::ClientConfig::builder_with_provider(Arc::new(crypto_provider(cipher)))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|e| Error::System { what: "setting up TLS", why: e.to_string() })?
        .with_root_certificates(roots);
    let mut config = match profile.identity()? {
        // A broker that allows anonymous clients accepts a connection without a certificate.
        None => builder.with_no_client_auth(),
        Some(identity) => builder
            .with_client_auth_cert(identity.chain, identity.key)
            .map_err(|e| profile.field_error("key", &format!("is not usable with the certificate: {e}")))?,
    };
    let protocol = if profile.login().is_some() { stream::ALPN_PASSWORD } else { stream::ALPN_CLIENT };
    config.alpn_protocols = vec![protocol.to_vec()];
    config.enable_early_data = false;
    config.resumption = rustls::client::Resumption::disabled();
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_profile_is_rejected_with_the_reason() {
        let key = rcgen::KeyPair::generate().expect("a key");
        let certificate = rcgen::CertificateParams::default().self_signed(&key).expect("self-signed").pem();
        let whole = Profile::new("localhost")
            .authority_pem(&certificate)
            .identity_pem(&certificate, key.serialize_pem());
        assert!(tls_config(&whole, None).is_ok());
        let cases = [
            (Profile::new("localhost"), "names no authority"),
            (
                Profile::new("localhost").authority_pem(&certificate).identity_pem(&certificate, ""),
                "come together",
            ),
            (whole.clone().identity_pem(&certificate, "no PEM"), "the key holds no private key"),
        ];
        for (profile, part) in cases {
            let error = tls_config(&profile, None).expect_err(part).to_string();
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn any_single_cipher_gives_a_valid_quic_config() {
        let key = rcgen::KeyPair::generate().expect("a key");
        let certificate = rcgen::CertificateParams::default().self_signed(&key).expect("self-signed").pem();
        let profile = Profile::new("localhost").authority_pem(&certificate);
        assert_eq!(crypto_provider(None).cipher_suites.len(), 3);
        for cipher in [Cipher::Aes128Gcm, Cipher::Aes256Gcm, Cipher::ChaCha20Poly1305] {
            assert_eq!(crypto_provider(Some(cipher)).cipher_suites.len(), 1, "{cipher:?}");
            let tls = tls_config(&profile, Some(cipher)).expect("a usable profile");
            assert!(quic_config(Arc::new(tls)).is_ok(), "{cipher:?}");
        }
    }

    #[test]
    fn server_name_is_the_host_or_localhost_for_loopback() {
        let name = |text| default_server_name(&Address::parse(text).expect("an address"));
        assert_eq!(name("127.0.0.1:1"), "localhost");
        assert_eq!(name("[::1]:1"), "localhost");
        assert_eq!(name("10.0.0.7:1"), "10.0.0.7");
        assert_eq!(name("broker.example:1"), "broker.example");
    }
}
