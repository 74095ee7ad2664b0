//! The two kinds of connection between brokers: control and data.
//!
//! Control connections have their own runtime, so that replication cannot delay a heartbeat. The listener
//! must pick the runtime before the handshake, so the caller puts the lane into the first byte of its
//! connection id. The hello exchange rejects a caller that lied.

use std::net::SocketAddr;
use std::sync::Arc;

use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, ConnectionId, IdleTimeout, TransportConfig, VarInt};
use quire_base::random::random;
use quire_node::net::endpoint;
use quire_protocol::limits;

/// The kind of traffic on a connection between brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Lane {
    /// Requests, such as Raft messages and heartbeats.
    Control = 0,
    /// Replication streams, and the requests for transactions.
    Data = 1,
}

/// The length of a connection id: QUIC's maximum. All but the first byte are random.
const CONNECTION_ID_LEN: usize = 20;

impl Lane {
    pub(super) fn number(self) -> u32 {
        self as u32
    }

    /// Reads the lane from a caller's connection id. Any value other than control means data.
    pub(super) fn from_connection_id(first_id: &ConnectionId) -> Lane {
        match first_id.first() {
            Some(first) if *first == Lane::Control as u8 => Lane::Control,
            _ => Lane::Data,
        }
    }

    fn connection_id(self) -> ConnectionId {
        let mut id = random::<CONNECTION_ID_LEN>();
        id[0] = self as u8;
        ConnectionId::new(&id)
    }

    /// Returns the lane's transport settings. The peer may open `streams` streams.
    pub(super) fn transport_config(self, peer: SocketAddr, streams: u32) -> TransportConfig {
        let mut transport = endpoint::transport_config(peer);
        let idle_time = match self {
            Lane::Control => limits::PEER_CONTROL_IDLE_TIME_MAX,
            Lane::Data => limits::PEER_DATA_IDLE_TIME_MAX,
        };
        transport
            .max_concurrent_bidi_streams(VarInt::from_u32(streams))
            .max_idle_timeout(Some(IdleTimeout::try_from(idle_time).expect("a few seconds fit")))
            // Three pings may be lost before the connection times out.
            .keep_alive_interval(Some(idle_time / 4));
        transport
    }

    pub(super) fn streams_max(self) -> u32 {
        match self {
            Lane::Control => limits::PEER_REQUESTS_MAX,
            Lane::Data => limits::PEER_STREAMS_MAX,
        }
    }

    pub(super) fn client_config(self, peer: SocketAddr, tls: Arc<QuicClientConfig>) -> ClientConfig {
        let mut config = ClientConfig::new(tls);
        let mut transport = self.transport_config(peer, 0);
        if self == Lane::Data {
            // Replicate streams that wait for memory must not use up the window, because the stream that has the memory may need it.
            let window_bytes = u64::from(self.streams_max()) * u64::from(limits::STREAM_WINDOW_BYTES);
            transport.receive_window(VarInt::from_u64(window_bytes).expect("it is far below 2^62"));
        }
        config.transport_config(Arc::new(transport));
        config.initial_dst_cid_provider(Arc::new(move || self.connection_id()));
        config
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_id_encodes_the_lane() {
        for lane in [Lane::Control, Lane::Data] {
            let id = lane.connection_id();
            assert_eq!((Lane::from_connection_id(&id), id.len()), (lane, CONNECTION_ID_LEN));
            assert_ne!(id, lane.connection_id(), "the rest is drawn");
        }
    }
}
