//! Windows, datagram sizes and acknowledgements, chosen for bulk transfer on a LAN.

use std::net::IpAddr;
use std::time::Duration;

use quinn::{AckFrequencyConfig, Connection, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt};
use quire_protocol::{limits, window};

/// A peer acknowledges at once when more packets than this are unacknowledged. Too high, and a sender with a
/// small congestion window waits for the peer's timer; too low, and single records cost an extra packet each.
const ACK_ELICITING_THRESHOLD: u32 = 4;

/// The longest wait for an acknowledgement. A longer one gains no throughput, and a lost packet is noticed later.
const ACK_DELAY_MAX: Duration = Duration::from_millis(5);

/// The UDP payload of an Ethernet jumbo frame over IPv4 (bytes).
const JUMBO_PAYLOAD_BYTES: u16 = 8_972;
/// On loopback, the search for the largest datagram ends at steps below this (bytes): after three probes, and not eleven.
const LOOPBACK_MTU_STEP_MIN: u16 = 4_000;

/// The settings of a connection to this address, on which the other side may open no streams.
pub fn transport(peer: IpAddr) -> TransportConfig {
    let mut acknowledgements = AckFrequencyConfig::default();
    acknowledgements
        .ack_eliciting_threshold(VarInt::from_u32(ACK_ELICITING_THRESHOLD))
        .max_ack_delay(Some(ACK_DELAY_MAX));

    let mut transport = TransportConfig::default();
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(limits::STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(limits::CONNECTION_WINDOW_BYTES))
        .send_window(limits::SEND_WINDOW_BYTES_MIN)
        .initial_rtt(limits::RTT_INITIAL)
        .mtu_discovery_config(Some(mtu_discovery_config(peer)))
        .congestion_controller_factory(crate::congestion::controller_factory())
        .ack_frequency_config(Some(acknowledgements))
        .datagram_receive_buffer_size(None)
        .max_idle_timeout(Some(IdleTimeout::try_from(limits::IDLE_TIME_MAX).expect("a few seconds fit")))
        .keep_alive_interval(Some(limits::KEEP_ALIVE_INTERVAL));
    transport
}

/// Returns how often a client with this idle timeout pings, which leaves time to resend a lost ping.
pub fn keep_alive_interval(idle_timeout: Duration) -> Duration {
    (idle_timeout * 3 / 5).min(limits::KEEP_ALIVE_INTERVAL)
}

/// Configures path MTU discovery. Probes are costly: the receiver parses their padding byte by byte, and an
/// oversized one is lost three times.
fn mtu_discovery_config(peer: IpAddr) -> MtuDiscoveryConfig {
    let mut discovery = MtuDiscoveryConfig::default();
    let peer = peer.to_canonical();
    if !peer.is_loopback() {
        discovery.upper_bound(JUMBO_PAYLOAD_BYTES);
    } else if let Some(bytes) =
        route_payload_bytes(peer).filter(|bytes| *bytes < limits::UDP_PAYLOAD_BYTES_MAX)
    {
        // Large steps would pass over a lowered MTU, and leave the datagrams at QUIC's minimum.
        discovery.upper_bound(bytes);
    } else {
        discovery.upper_bound(limits::UDP_PAYLOAD_BYTES_MAX).minimum_change(LOOPBACK_MTU_STEP_MIN);
    }
    discovery
}

/// Returns the largest UDP payload of the kernel's route to an address. Sends nothing.
#[cfg(target_os = "linux")]
fn route_payload_bytes(peer: IpAddr) -> Option<u16> {
    use rustix::net::{AddressFamily, SocketFlags, SocketType, connect, socket_with, sockopt};

    let (family, header_bytes) =
        if peer.is_ipv4() { (AddressFamily::INET, 20 + 8) } else { (AddressFamily::INET6, 40 + 8) };
    let socket = socket_with(family, SocketType::DGRAM, SocketFlags::CLOEXEC, None).ok()?;
    connect(&socket, &std::net::SocketAddr::new(peer, 0)).ok()?;
    let mtu = if peer.is_ipv4() { sockopt::ip_mtu(&socket) } else { sockopt::ipv6_mtu(&socket) };
    mtu.ok()?.checked_sub(header_bytes)?.try_into().ok()
}

#[cfg(not(target_os = "linux"))]
fn route_payload_bytes(_: IpAddr) -> Option<u16> {
    None
}

/// Sizes the send window for the connection's path. The shortest round trip counts, because those of a handshake include the time
/// for signatures and certificates.
pub fn fit_send_window(connection: &Connection) {
    connection.set_send_window(window::send_window_bytes(connection.min_rtt()));
}
