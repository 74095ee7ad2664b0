//! Collects datagrams for one peer, to send them in one segmented (GSO) call.

use std::net::{IpAddr, SocketAddr};

use quinn::udp::{EcnCodepoint, Transmit};

use crate::socket::SEND_BYTES_MAX;

/// Most datagrams that quinn passes at once. After a full set, more are likely to follow.
const TRANSMIT_DATAGRAMS_MAX: usize = 10;
/// quinn's task yields after this many datagrams, even if it has more.
const DATAGRAMS_PER_POLL: usize = 20;

/// Datagrams of one size, of which the last may be shorter.
#[derive(Debug)]
pub(crate) struct Burst {
    destination: SocketAddr,
    ecn: Option<EcnCodepoint>,
    src_ip: Option<IpAddr>,
    datagram_bytes: usize,
    contents: Vec<u8>,
    bytes_max: usize,
}

impl Burst {
    /// Starts a burst with these datagrams. `None` if no more are likely to follow, or if as many again would
    /// not fit. The socket accepts `datagrams_max` per call.
    pub(crate) fn start(first: &Transmit<'_>, datagrams_max: usize) -> Option<Burst> {
        let Transmit { destination, ecn, contents: bytes, segment_size, src_ip } = *first;
        let datagram_bytes = segment_size?;
        let bytes_max = SEND_BYTES_MAX.min(datagrams_max * datagram_bytes);
        if bytes.len() != TRANSMIT_DATAGRAMS_MAX * datagram_bytes || 2 * bytes.len() > bytes_max {
            return None;
        }
        let mut contents = Vec::with_capacity(bytes_max);
        contents.extend_from_slice(bytes);
        Some(Burst { destination, ecn, src_ip, datagram_bytes, contents, bytes_max })
    }

    /// Adds these datagrams, if the kernel's segmentation would reproduce them. Returns whether it did.
    pub(crate) fn add(&mut self, next: &Transmit<'_>) -> bool {
        let has_same_size = match next.segment_size {
            Some(datagram_bytes) => datagram_bytes == self.datagram_bytes,
            None => next.contents.len() <= self.datagram_bytes,
        };
        let fits = has_same_size
            && (next.destination, next.ecn, next.src_ip) == (self.destination, self.ecn, self.src_ip)
            && self.contents.len().is_multiple_of(self.datagram_bytes)
            && self.contents.len() + next.contents.len() <= self.bytes_max;
        if fits {
            self.contents.extend_from_slice(next.contents);
        }
        fits
    }

    /// Whether quinn's task has yielded with more to send, and there is room for as much again.
    pub(crate) fn expects_more(&self) -> bool {
        self.contents.len() == DATAGRAMS_PER_POLL * self.datagram_bytes
            && 2 * self.contents.len() <= self.bytes_max
    }

    pub(crate) fn transmit(&self) -> Transmit<'_> {
        let Burst { destination, ecn, src_ip, .. } = *self;
        Transmit {
            destination,
            ecn,
            contents: &self.contents,
            segment_size: Some(self.datagram_bytes),
            src_ip,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static TEST_PAYLOAD: [u8; 100_000] = [0; 100_000];

    fn transmit_of(bytes: usize, segment_size: Option<usize>) -> Transmit<'static> {
        let destination = ([127, 0, 0, 1], 1).into();
        Transmit { destination, ecn: None, contents: &TEST_PAYLOAD[..bytes], segment_size, src_ip: None }
    }

    fn ten_datagrams() -> Transmit<'static> {
        transmit_of(14_000, Some(1400))
    }

    #[test]
    fn only_a_full_transmit_of_small_datagrams_is_held() {
        assert!(Burst::start(&ten_datagrams(), 64).is_some());
        assert!(Burst::start(&ten_datagrams(), 19).is_none(), "the socket takes no second one");
        for (bytes, size) in [(1400, None), (12_600, Some(1400)), (13_999, Some(1400)), (89_000, Some(8900))]
        {
            assert!(Burst::start(&transmit_of(bytes, size), 64).is_none(), "{bytes} bytes");
        }
    }

    #[test]
    fn a_burst_ends_at_the_limits_of_one_call() {
        for (datagrams_max, bytes) in [(64, 56_000), (30, 42_000)] {
            let mut burst = Burst::start(&ten_datagrams(), datagrams_max).expect("full");
            while burst.add(&ten_datagrams()) {}
            assert_eq!(burst.transmit().contents.len(), bytes);
        }
    }

    #[test]
    fn a_short_datagram_is_the_last() {
        for last in [transmit_of(50, None), transmit_of(2000, Some(1400))] {
            let mut burst = Burst::start(&ten_datagrams(), 64).expect("full");
            assert!(burst.add(&transmit_of(1400, None)) && burst.add(&last));
            assert!(!burst.add(&transmit_of(50, None)) && !burst.add(&ten_datagrams()));
            assert_eq!(burst.transmit().contents.len(), 15_400 + last.contents.len());
        }
    }

    #[test]
    fn incompatible_datagrams_are_not_added() {
        let others = [
            transmit_of(1401, None),
            transmit_of(12_000, Some(1200)),
            Transmit { destination: ([127, 0, 0, 1], 2).into(), ..ten_datagrams() },
            Transmit { ecn: Some(EcnCodepoint::Ect0), ..ten_datagrams() },
            Transmit { src_ip: Some([127, 0, 0, 2].into()), ..ten_datagrams() },
        ];
        let mut burst = Burst::start(&ten_datagrams(), 64).expect("full");
        for (number, other) in others.iter().enumerate() {
            assert!(!burst.add(other), "case {number}");
        }
        assert_eq!(burst.transmit().contents.len(), 14_000);
    }
}
