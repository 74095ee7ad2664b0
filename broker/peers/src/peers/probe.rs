//! A plain UDP probe distinguishes stopped from unreachable brokers. QUIC ignores ICMP port errors.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use quire_base::tasks::join_all;
use quire_protocol::BrokerId;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::Peers;

impl Peers {
    /// Whether the broker's host reports within `time_limit` that nothing listens, at each of the broker's addresses.
    pub async fn is_port_closed(&self, broker: BrokerId, time_limit: Duration) -> bool {
        let own = self.shared.address.ip();
        let probing = async {
            let name = self.shared.address_of(broker).filter(|_| self.shared.has_system_sockets)?;
            let addresses = self.shared.resolve_reachable(&name).await.ok()?;
            // The broker may have moved, so a closed port at an old address proves nothing.
            if self.shared.resolver.is_unresolved(&name.host) {
                return None;
            }
            let errors =
                join_all(addresses.into_iter().map(|to| probe_port(SocketAddr::new(own, 0), to))).await;
            Some(errors.iter().all(|it| matches!(it, Ok(Some(io::ErrorKind::ConnectionRefused)))))
        };
        matches!(timeout(time_limit, probing).await, Ok(Some(true)))
    }
}

/// Sends one byte, which a broker drops, and waits for the error that it causes.
async fn probe_port(from: SocketAddr, to: SocketAddr) -> io::Result<Option<io::ErrorKind>> {
    let socket = UdpSocket::bind(from).await?;
    socket.connect(to).await?;
    socket.send(&[0]).await?;
    socket.ready(Interest::ERROR).await?;
    Ok(socket.take_error()?.map(|error| error.kind()))
}
