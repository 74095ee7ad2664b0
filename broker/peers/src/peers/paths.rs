//! Sums up what QUIC has measured on the connections with each other broker.

use std::collections::BTreeMap;

use quinn::Connection;
use quire_protocol::BrokerId;

/// The network path to one broker, over all connections in both directions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PeerPath {
    /// The largest UDP payload that an open connection has found to pass (bytes).
    pub datagram_bytes: Option<u16>,
    pub sent_packets: u64,
    pub lost_packets: u64,
}

/// One open connection's counters.
#[derive(Debug, Clone, Copy)]
pub(super) struct PathSample {
    peer: BrokerId,
    connection: usize,
    path: PeerPath,
}

/// Keeps the counts of closed connections up to their last sample, so that the totals never fall.
#[derive(Debug, Default)]
pub(super) struct PathTotals {
    totals: BTreeMap<BrokerId, PeerPath>,
    /// By connection.
    last: BTreeMap<usize, PeerPath>,
}

impl PathSample {
    pub(super) fn of(peer: BrokerId, connection: &Connection) -> PathSample {
        let stats = connection.stats().path;
        let path = PeerPath {
            datagram_bytes: Some(stats.current_mtu),
            sent_packets: stats.sent_packets,
            lost_packets: stats.lost_packets,
        };
        PathSample { peer, connection: connection.stable_id(), path }
    }
}

impl PathTotals {
    /// Takes a sample of every open connection, and returns the totals.
    pub(super) fn update(&mut self, samples: Vec<PathSample>) -> BTreeMap<BrokerId, PeerPath> {
        let last = std::mem::take(&mut self.last);
        self.totals.values_mut().for_each(|total| total.datagram_bytes = None);
        for PathSample { peer, connection, path } in samples {
            // A new connection can have the id of a closed one.
            let before = last.get(&connection).filter(|it| it.sent_packets <= path.sent_packets);
            let before = before.copied().unwrap_or_default();
            let total = self.totals.entry(peer).or_default();
            total.datagram_bytes = total.datagram_bytes.max(path.datagram_bytes);
            total.sent_packets += path.sent_packets - before.sent_packets;
            total.lost_packets += path.lost_packets.saturating_sub(before.lost_packets);
            self.last.insert(connection, path);
        }
        self.totals.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_outlive_their_connections() {
        let peer = BrokerId(2);
        let path = |datagram_bytes, sent_packets, lost_packets| PeerPath {
            datagram_bytes,
            sent_packets,
            lost_packets,
        };
        let sample = |connection, bytes, sent, lost| PathSample {
            peer,
            connection,
            path: path(Some(bytes), sent, lost),
        };
        let mut totals = PathTotals::default();
        let mut update = |samples| totals.update(samples)[&peer];
        assert_eq!(update(vec![sample(1, 1472, 100, 3), sample(2, 1200, 10, 0)]), path(Some(1472), 110, 3));
        assert_eq!(update(vec![sample(2, 1200, 15, 1)]), path(Some(1200), 115, 4));
        assert_eq!(update(vec![sample(2, 1200, 5, 0)]), path(Some(1200), 120, 4));
        assert_eq!(update(Vec::new()), path(None, 120, 4));
    }
}
