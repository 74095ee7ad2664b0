//! The UDP socket and the QUIC endpoint on it, and the TCP socket that shares its port number.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quinn::crypto::rustls::QuicServerConfig;
use quinn::{
    AsyncUdpSocket, Connecting, Endpoint, EndpointConfig, Incoming, ServerConfig, TransportConfig, VarInt,
};
use quire_protocol::limits;
use quire_transport::enlarge_buffer;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;

use super::closable::SocketGuard;
use super::reset::{RandomConnectionIds, ResetKey};
use super::sockets::Sockets;
use quire_protocol::ErrorCode;

/// The backlog is large, because all clients connect at once after a restart.
const ACCEPT_BACKLOG: i32 = 4096;

/// Opens a server endpoint, which works until the guard is dropped. Each connection gets its transport configuration from [`accept`].
pub fn open(
    listen: SocketAddr,
    server: ServerConfig,
    reset_key: ResetKey,
    sockets: &Sockets,
) -> io::Result<(Endpoint, SocketGuard)> {
    let guard = SocketGuard::new(bind(listen, sockets)?)?;
    Ok((open_on_socket(guard.socket(), Some(server), reset_key)?, guard))
}

/// Like [`open`], on a socket that is bound already.
pub fn open_guarded(
    socket: Socket,
    server: ServerConfig,
    reset_key: ResetKey,
) -> io::Result<(Endpoint, SocketGuard)> {
    let guard = SocketGuard::new(quire_transport::socket(socket.into())?)?;
    Ok((open_on_socket(guard.socket(), Some(server), reset_key)?, guard))
}

pub fn open_client(from: IpAddr, reset_key: ResetKey, sockets: &Sockets) -> io::Result<Endpoint> {
    let socket = bind(SocketAddr::new(from, 0), sockets)?;
    open_on_socket(socket, None, reset_key)
}

/// Starts the handshake of a connection with this transport configuration.
pub fn accept(incoming: Incoming, server: &ServerConfig, transport: TransportConfig) -> Option<Connecting> {
    let mut server = server.clone();
    server.transport_config(Arc::new(transport));
    incoming.accept_with(Arc::new(server)).ok()
}

/// Returns a server configuration that limits concurrent handshakes and their memory.
pub fn server_config(tls: Arc<QuicServerConfig>) -> ServerConfig {
    let mut server = ServerConfig::with_crypto(tls);
    server
        .max_incoming(limits::HANDSHAKES_MAX)
        // Without early data a handshake sends no more than a few datagrams before it is accepted.
        .incoming_buffer_size(64 * 1024)
        .incoming_buffer_size_total((limits::HANDSHAKES_MAX * 16 * 1024) as u64);
    server
}

fn open_on_socket(
    socket: Arc<dyn AsyncUdpSocket>,
    server: Option<ServerConfig>,
    reset_key: ResetKey,
) -> io::Result<Endpoint> {
    let mut endpoint = EndpointConfig::new(Arc::new(reset_key));
    // After a restart every client waits for a stateless reset. It is smaller than the packet that triggers
    // it, so it cannot amplify an attack.
    endpoint.min_reset_interval(std::time::Duration::ZERO);
    endpoint.cid_generator(|| Box::new(RandomConnectionIds));
    endpoint.max_udp_payload_size(limits::UDP_PAYLOAD_BYTES_MAX).expect("the limit is a legal payload size");
    quire_transport::endpoint(endpoint, server, socket)
}

fn bind(address: SocketAddr, sockets: &Sockets) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    match sockets.bind(address) {
        Some(bound) => bound,
        None => quire_transport::socket(udp_socket(address)?.into()),
    }
}

pub fn udp_socket(listen: SocketAddr) -> io::Result<Socket> {
    let socket = unbound_udp_socket(listen)?;
    socket.bind(&listen.into())?;
    Ok(socket)
}

pub fn unbound_udp_socket(listen: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(listen), Type::DGRAM, Some(Protocol::UDP))?;
    enlarge_buffers(&socket);
    // Systems differ in their default, and some have no dual-stack sockets.
    if listen.is_ipv6()
        && let Err(error) = socket.set_only_v6(false)
    {
        tracing::warn!(%listen, %error, "this address serves IPv6 only");
    }
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Listens for TCP on the address of a UDP socket, and serves the same address families.
pub fn listen_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        // The UDP socket has logged the failure.
        let _ = socket.set_only_v6(false);
    }
    // Accepted sockets inherit this. It only affects latency, so its error is ignored.
    #[cfg(target_os = "linux")]
    let _ = socket.set_tcp_notsent_lowat(limits::TCP_UNSENT_BYTES_MAX);
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(ACCEPT_BACKLOG)?;
    socket.set_nonblocking(true)?;
    TcpListener::from_std(socket.into())
}

/// Requests large socket buffers, up to the kernel's limit. Smaller ones only cost throughput.
fn enlarge_buffers(socket: &Socket) {
    let asked = limits::SOCKET_BUFFER_BYTES;
    let granted = |set: io::Result<()>, read: io::Result<usize>| set.and(read).unwrap_or(0);
    let send = granted(enlarge_buffer(|bytes| socket.set_send_buffer_size(bytes)), socket.send_buffer_size());
    let receive =
        granted(enlarge_buffer(|bytes| socket.set_recv_buffer_size(bytes)), socket.recv_buffer_size());
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    if let Some(warning) = buffer_warning(send, receive, &HAS_WARNED) {
        tracing::warn!(send, receive, asked, "{warning}");
    }
}

/// Returns a warning about small buffers, once per process, because the same sysctls limit all sockets.
fn buffer_warning(send: usize, receive: usize, has_warned: &AtomicBool) -> Option<String> {
    let asked = limits::SOCKET_BUFFER_BYTES;
    let small = match cfg!(target_os = "linux") {
        true => vec![(receive, "net.core.rmem_max"), (send, "net.core.wmem_max")],
        false => vec![(receive.min(send), "kern.ipc.maxsockbuf")],
    };
    let small = small.into_iter().filter(|(granted, _)| *granted < asked);
    let settings: String = small.map(|(_, sysctl)| format!(" {sysctl}={asked}")).collect();
    (!settings.is_empty() && !has_warned.swap(true, Ordering::Relaxed)).then(|| {
        format!(
            "UDP socket buffers are small, which limits throughput: raise them with 'sysctl -w{settings}'"
        )
    })
}

pub fn transport_config(peer: SocketAddr) -> TransportConfig {
    let mut transport = quire_transport::transport(peer.ip());
    transport.max_concurrent_bidi_streams(VarInt::from_u32(limits::STREAMS_BEFORE_HELLO));
    transport
}

/// Converts an error code to a QUIC close code; 0 is a normal close.
pub fn close_code(code: ErrorCode) -> VarInt {
    VarInt::from_u32(code.number().into())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quinn::ConnectionError;
    use quinn::crypto::rustls::QuicClientConfig;
    use quire_protocol::BrokerId;
    use quire_protocol::stream::ALPN_CLIENT;
    use rustls::RootCertStore;
    use rustls_pki_types::CertificateDer;
    use rustls_pki_types::pem::PemObject;

    use super::*;
    use crate::tls::clients::{self, BrokerCertificate};
    use crate::tls::member::{self, BrokerCredentials, ExistingAuthority};

    const ETHERNET_ENV_VAR: &str = "QUIRE_TEST_ETHERNET_MTU";

    fn open_broker(socket: Socket, made: &BrokerCredentials) -> Endpoint {
        let certificate = BrokerCertificate::new(&made.broker, &made.authority_pem).expect("just made");
        let trust = Arc::new(crate::tls::trust::Trust::new(&made.authority_pem).expect("just made"));
        let tls = clients::server_configs(trust, Arc::new(certificate)).expect("just made").quic;
        let socket = quire_transport::socket(socket.into()).expect("a socket");
        open_on_socket(socket, Some(server_config(tls)), made.reset_key.clone()).expect("a socket")
    }

    fn client_endpoint(made: &BrokerCredentials) -> Endpoint {
        let mut endpoint = Endpoint::client("127.0.0.1:0".parse().expect("an address")).expect("a port");
        endpoint.set_default_client_config(client_config(made));
        endpoint
    }

    fn client_config(made: &BrokerCredentials) -> quinn::ClientConfig {
        let mut roots = RootCertStore::empty();
        let authority = CertificateDer::from_pem_slice(made.authority_pem.as_bytes()).expect("PEM");
        roots.add(authority).expect("an authority");
        let tls = rustls::ClientConfig::builder_with_provider(crate::tls::issuers::provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .expect("the provider has them");
        let mut tls = tls.with_root_certificates(roots).with_no_client_auth();
        tls.alpn_protocols = vec![ALPN_CLIENT.to_vec()];
        quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).expect("TLS 1.3")))
    }

    /// Loads the broker's certificates, and creates them at the first call.
    fn load_credentials(dir: &std::path::Path) -> BrokerCredentials {
        member::create_for_founder(dir, BrokerId(1), &["localhost".to_owned()], ExistingAuthority::Trusted)
            .expect("made");
        member::open(dir, None).expect("it is there")
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs the MTU of Linux's loopback")]
    async fn the_largest_datagram_is_found_with_few_probes() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let made = load_credentials(dir.path());
        let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
        let broker = open_broker(udp_socket(loopback).expect("a port"), &made);
        let address = broker.local_addr().expect("it is bound");
        // The settings for a remote peer are also tried on loopback, which would carry larger datagrams.
        let elsewhere = SocketAddr::from(([192, 0, 2, 1], 0));
        let cases = match std::env::var_os(ETHERNET_ENV_VAR) {
            None => [(loopback, 32_000..=32_000, 3), (elsewhere, 8_900..=8_972, 10)],
            Some(_) => [(loopback, 1_472..=1_472, 4), (elsewhere, 1_452..=1_472, 25)],
        };
        for (peer, found, probes_max) in cases {
            let mut config = client_config(&made);
            config.transport_config(Arc::new(transport_config(peer)));
            let client = Endpoint::client(loopback).expect("a port");
            let connecting = client.connect_with(config, address, "localhost").expect("a valid name");
            let (connection, _accepted) =
                tokio::join!(connecting, async { broker.accept().await.expect("a client").await });
            let connection = connection.expect("it connects");
            let search = async {
                while !found.contains(&connection.stats().path.current_mtu) {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            };
            tokio::time::timeout(Duration::from_secs(20), search).await.expect("it is found");
            assert!(
                connection.stats().path.sent_plpmtud_probes <= probes_max,
                "{:?}",
                connection.stats().path
            );
        }
    }

    #[test]
    #[ignore = "needs network namespaces"]
    fn datagrams_fill_a_lowered_mtu() {
        let script =
            r#"PATH=$PATH:/usr/sbin; ip link set lo up mtu 1500 && exec "$0" the_largest_datagram_is_found"#;
        let mut child = std::process::Command::new("unshare");
        child.args(["--map-root-user", "--net", "sh", "-c", script]).env(ETHERNET_ENV_VAR, "1");
        let output = child.arg(std::env::current_exe().expect("a program")).output().expect("it runs");
        assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
    }

    #[tokio::test]
    async fn every_unknown_connection_of_a_burst_is_reset() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let broker = open_broker(
            udp_socket("127.0.0.1:0".parse().expect("an address")).expect("a port"),
            &load_credentials(dir.path()),
        );
        let clients = tokio::net::UdpSocket::bind("127.0.0.1:0").await.expect("a port");
        clients.connect(broker.local_addr().expect("it is bound")).await.expect("loopback");
        for connection in 0..100 {
            // A short header, followed by a connection id.
            clients.send(&[&[0x40][..], &[connection; 99]].concat()).await.expect("sent");
        }
        for _ in 0..100 {
            let reset = tokio::time::timeout(Duration::from_secs(20), clients.recv(&mut [0; 200])).await;
            assert!(reset.expect("each is answered").expect("received") < 100, "it amplifies nothing");
        }
    }

    #[test]
    fn restarted_broker_resets_its_old_connections() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let made = load_credentials(dir.path());
        let killed = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        // Both starts share one socket, because another process could take a released port.
        let socket = udp_socket("127.0.0.1:0".parse().expect("an address")).expect("a free port");
        let again = socket.try_clone().expect("a descriptor");
        let first = killed.block_on(async { open_broker(socket, &made) });
        let address = first.local_addr().expect("it is bound");
        let endpoint = runtime.block_on(async { client_endpoint(&made) });
        let connecting = runtime.spawn({
            let endpoint = endpoint.clone();
            async move { endpoint.connect(address, "localhost").expect("a valid name").await }
        });
        let accepted =
            killed.block_on(async { first.accept().await.expect("a client").await.expect("it may connect") });
        let connection = runtime.block_on(connecting).expect("it runs").expect("it connects");
        // Its tasks stop at once, so the client receives no close frame.
        drop((accepted, first, killed));

        runtime.block_on(async {
            let (mut send, _recv) = connection.open_bi().await.expect("it notices nothing yet");
            let read = load_credentials(dir.path());
            let _second = open_broker(again, &read);
            // The write may fail already, if an earlier packet triggered the reset.
            let _ = send.write_all(b"anything").await;
            let closed = tokio::time::timeout(Duration::from_secs(5), connection.closed()).await;
            assert_eq!(closed.expect("it is reset at once"), ConnectionError::Reset);
        });
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn small_buffers_cause_one_warning_that_names_both_settings() {
        let (asked, has_warned) = (limits::SOCKET_BUFFER_BYTES, AtomicBool::new(false));
        assert_eq!(buffer_warning(asked, asked, &has_warned), None);
        let warning = buffer_warning(1, 1, &has_warned).expect("both are small");
        assert!(
            warning.ends_with(&format!("'sysctl -w net.core.rmem_max={asked} net.core.wmem_max={asked}'")),
            "{warning}"
        );
        assert_eq!(buffer_warning(1, 1, &has_warned), None);
    }
}
