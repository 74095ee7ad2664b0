//! The port for native clients: one port number, for QUIC and for TLS over TCP.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quire_base::threads;
use quire_handlers::context::Context;
use quire_node::config::NetworkConfig;
use quire_node::net::closable::SocketGuard;
use quire_node::net::endpoint::{self, close_code};
use quire_node::net::reset::ResetKey;
use quire_node::slots::Slots;
use quire_node::tls::clients::ServerConfigs;
use quire_protocol::{ErrorCode, limits};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{quic, tcp};

/// How many ports the system may pick before one is free for TCP too.
const FREE_PORT_ATTEMPTS: usize = 32;
const SHUTDOWN_MESSAGE: &[u8] = b"the broker is shutting down";

/// The bound sockets, which do not serve yet.
pub struct NativeListener {
    pub address: SocketAddr,
    quic: quinn::Endpoint,
    quic_config: quinn::ServerConfig,
    udp_socket: SocketGuard,
    tcp_socket: Option<TcpListener>,
}

/// The serving listener.
pub struct NativeServer {
    quic: quinn::Endpoint,
    udp_socket: SocketGuard,
    tcp: quire_transport::tcp::Endpoint,
    tcp_task: Option<JoinHandle<()>>,
}

impl NativeListener {
    /// Binds the UDP port. A port that the system picks is bound for TCP at once; see [`NativeListener::bind_tcp`] for others.
    pub fn bind(
        network: &NetworkConfig,
        tls: ServerConfigs,
        reset_key: &ResetKey,
    ) -> io::Result<NativeListener> {
        let quic_config = endpoint::server_config(tls.quic);
        let picks_port = network.listen.port() == 0 && network.sockets.are_of_system();
        let mut attempts_left = FREE_PORT_ATTEMPTS;
        loop {
            let (quic, udp_socket) =
                endpoint::open(network.listen, quic_config.clone(), reset_key.clone(), &network.sockets)?;
            let address = quic.local_addr()?;
            let tcp_socket = picks_port.then(|| endpoint::listen_tcp(address).ok()).flatten();
            attempts_left -= 1;
            if tcp_socket.is_some() || !picks_port || attempts_left == 0 {
                return Ok(NativeListener { address, quic, quic_config, udp_socket, tcp_socket });
            }
        }
    }

    /// Binds the same port for TCP. Call it after the other listeners are bound: a configuration may give one of them this port's number,
    /// and the broker then serves QUIC alone.
    pub fn bind_tcp(&mut self, network: &NetworkConfig) {
        if self.tcp_socket.is_some() || !network.sockets.are_of_system() {
            return;
        }
        match endpoint::listen_tcp(self.address) {
            Ok(socket) => self.tcp_socket = Some(socket),
            Err(error) => tracing::warn!(
                address = %self.address,
                %error,
                "native clients can connect only over QUIC: free this TCP port, or change network.listen"
            ),
        }
    }

    pub fn serve(self, context: &Arc<Context>) -> NativeServer {
        let slots = Slots::new(context.settings.network.connections_max, limits::HANDSHAKES_MAX);
        let accept =
            quic::accept_all(self.quic.clone(), self.quic_config, Arc::clone(&slots), Arc::clone(context));
        threads::spawn_task("accept", accept);
        let tcp = quire_transport::tcp::Endpoint::default();
        let acceptor = tcp::Acceptor { endpoint: tcp.clone(), slots, context: Arc::clone(context) };
        let tcp_task =
            self.tcp_socket.map(|socket| threads::spawn_task("accept-tcp", acceptor.accept_all(socket)));
        NativeServer { quic: self.quic, udp_socket: self.udp_socket, tcp, tcp_task }
    }
}

impl NativeServer {
    /// Closes all connections, and tells their clients that the broker is shutting down.
    pub fn close_connections(&self) {
        let code = close_code(ErrorCode::ShuttingDown);
        self.quic.close(code, SHUTDOWN_MESSAGE);
        self.tcp.close(code, SHUTDOWN_MESSAGE);
    }

    /// Closes all connections, and waits at most `wait_max` for the clients to confirm, which a disconnected one never does. Both ports
    /// are free on return.
    pub async fn close(self, wait_max: Duration) {
        self.close_connections();
        if let Some(task) = self.tcp_task {
            task.abort();
            let _ = task.await;
        }
        let _ = timeout(wait_max, async { tokio::join!(self.quic.wait_idle(), self.tcp.wait_idle()) }).await;
        drop(self.udp_socket);
    }
}
