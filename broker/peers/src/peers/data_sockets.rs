//! Receives each caller's data connections on a UDP socket of its own, which shares the peer port.
//!
//! The control thread reads the peer port, so that load cannot delay a heartbeat. A follower's progress would pass through that thread
//! too, at the cost of two context switches for each commit. Linux delivers a datagram to a *connected* socket if one matches its sender.
//! So the listener connects a socket to the caller's address, on the data runtime, and answers the first packet with a QUIC Retry. The
//! caller repeats its handshake, which now arrives at that socket.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;

use quinn::{Endpoint, Incoming, ServerConfig};
use quire_node::net::closable::SocketGuard;
use quire_node::net::endpoint;
use quire_node::net::reset::ResetKey;
use quire_node::net::sockets::Sockets;
use quire_protocol::sync::lock;

/// Further callers share the listening socket. Each socket takes a descriptor, even for a caller that never completes its handshake.
const SOCKETS_MAX: usize = 32;

pub(super) struct DataSockets {
    /// The listening endpoint's configuration, whose key signs the tokens of a Retry.
    server: ServerConfig,
    reset_key: ResetKey,
    /// `None` if the port is not shared, or the broker has stopped.
    by_caller: Mutex<Option<BTreeMap<SocketAddr, (Endpoint, SocketGuard)>>>,
}

/// The socket for a caller's next packets.
pub(super) enum Route {
    Listening,
    Existing,
    /// Nothing accepts on this endpoint yet.
    New(Endpoint),
}

impl DataSockets {
    /// Opens the listening endpoint, on the current runtime.
    pub(super) fn listen(
        address: SocketAddr,
        server: ServerConfig,
        reset_key: ResetKey,
        sockets: &Sockets,
    ) -> io::Result<(Endpoint, SocketGuard, DataSockets)> {
        let is_shared = cfg!(target_os = "linux") && sockets.are_of_system();
        let (listening, guard) = if is_shared {
            // The option is set after the bind, so that the bind fails if another broker has the port.
            let socket = endpoint::udp_socket(address)?;
            socket.set_reuse_port(true)?;
            endpoint::open_guarded(socket, server.clone(), reset_key.clone())?
        } else {
            endpoint::open(address, server.clone(), reset_key.clone(), sockets)?
        };
        let by_caller = Mutex::new(is_shared.then(BTreeMap::new));
        Ok((listening, guard, DataSockets { server, reset_key, by_caller }))
    }

    /// Connects a socket to the caller, unless it has one. The current runtime drives a new endpoint.
    pub(super) fn route(&self, listening: SocketAddr, incoming: &Incoming) -> Route {
        let caller = incoming.remote_address();
        let mut by_caller = lock(&self.by_caller);
        let Some(by_caller) = by_caller.as_mut() else { return Route::Listening };
        if by_caller.contains_key(&caller) {
            return Route::Existing;
        }
        if by_caller.len() >= SOCKETS_MAX {
            return Route::Listening;
        }

        match self.connect(local_address(listening, incoming.local_ip()), caller) {
            Ok((endpoint, guard)) => {
                by_caller.insert(caller, (endpoint.clone(), guard));
                Route::New(endpoint)
            }
            Err(error) => {
                tracing::debug!(%caller, %error, "a broker's data connection shares the listening socket");
                Route::Listening
            }
        }
    }

    pub(super) fn endpoints(&self) -> Vec<Endpoint> {
        lock(&self.by_caller).iter().flatten().map(|(_, (endpoint, _))| endpoint.clone()).collect()
    }

    pub(super) fn close(&self, caller: SocketAddr) {
        if let Some(by_caller) = lock(&self.by_caller).as_mut() {
            by_caller.remove(&caller);
        }
    }

    /// Closes all sockets, and opens no more.
    pub(super) fn close_all(&self) {
        *lock(&self.by_caller) = None;
    }

    fn connect(&self, local: SocketAddr, caller: SocketAddr) -> io::Result<(Endpoint, SocketGuard)> {
        let socket = endpoint::unbound_udp_socket(local)?;
        socket.set_reuse_port(true)?;
        socket.bind(&local.into())?;
        socket.connect(&caller.into())?;

        // Before it was connected, the socket could receive datagrams of other connections, which the new endpoint would reset.
        let socket = std::net::UdpSocket::from(socket);
        while socket.recv(&mut []).is_ok() {}
        endpoint::open_guarded(socket.into(), self.server.clone(), self.reset_key.clone())
    }
}

/// Returns the address that a caller has sent to. For a listener on all interfaces, the kernel could choose another one.
fn local_address(listening: SocketAddr, destination: Option<IpAddr>) -> SocketAddr {
    let mut local = listening;
    match destination {
        Some(IpAddr::V4(ip)) if listening.is_ipv6() => local.set_ip(ip.to_ipv6_mapped().into()),
        Some(ip) => local.set_ip(ip),
        None => {}
    }
    local
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_is_bound_to_the_address_that_its_caller_has_used() {
        for (listening, destination, expected) in [
            ("0.0.0.0:1", Some("192.0.2.1"), "192.0.2.1:1"),
            ("[::]:1", Some("192.0.2.1"), "[::ffff:192.0.2.1]:1"),
            ("[::]:1", Some("2001:db8::1"), "[2001:db8::1]:1"),
            ("192.0.2.1:1", None, "192.0.2.1:1"),
        ] {
            let destination = destination.map(|ip| ip.parse().expect("an address"));
            assert_eq!(
                local_address(listening.parse().expect("an address"), destination).to_string(),
                expected
            );
        }
    }
}
