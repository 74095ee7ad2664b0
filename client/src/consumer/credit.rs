//! Flow control: a broker may send as much as the partition's share of memory has room for.

/// Flow control for one partition's stream: how many bytes the broker may still send.
#[derive(Debug)]
pub(super) struct Credit {
    /// The partition's share of the consumer's memory.
    share: i64,
    /// Bytes that were received and not yet consumed.
    held: i64,
    /// The credit left at the broker; negative if its last frame overdrew it.
    at_broker: i64,
}

impl Credit {
    pub(super) fn new(share: u64) -> Credit {
        Credit { share: i64::try_from(share).unwrap_or(i64::MAX), held: 0, at_broker: 0 }
    }

    /// Returns how many bytes the broker may send at first on a new stream.
    pub(super) fn initial_credit(&mut self) -> u64 {
        self.at_broker = (self.share - self.held).max(0);
        self.at_broker as u64
    }

    /// Lowers the share. The broker keeps the credit that it has.
    pub(super) fn limit_share(&mut self, share_max: u64) {
        self.share = self.share.min(i64::try_from(share_max).unwrap_or(i64::MAX));
    }

    pub(super) fn may_broker_send(&self) -> bool {
        self.at_broker > 0
    }

    pub(super) fn on_received(&mut self, bytes: usize) {
        self.held += bytes as i64;
        self.at_broker -= bytes as i64;
    }

    pub(super) fn on_released(&mut self, bytes: u64) {
        self.held -= bytes as i64;
    }

    /// Returns credit to grant, once it reaches half the share, or an eighth if the buffer is empty.
    pub(super) fn take_grant(&mut self) -> Option<u64> {
        let room = self.room();
        let worthwhile = if self.held == 0 { self.smallest_grant() } else { self.share / 2 };
        if room > 0 && room >= worthwhile {
            self.at_broker += room;
            return Some(room as u64);
        }
        None
    }

    /// Returns how many more bytes must be released, at least, before there is credit to grant.
    pub(super) fn bytes_before_grant(&self) -> u64 {
        (self.smallest_grant() - self.room()).max(1) as u64
    }

    fn room(&self) -> i64 {
        self.share - self.held - self.at_broker
    }

    fn smallest_grant(&self) -> i64 {
        self.share / 8
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn lowered_share_limits_later_grants() {
        let mut credit = Credit::new(1000);
        assert_eq!(credit.initial_credit(), 1000);
        credit.limit_share(400);
        for grant in [None, Some(400)] {
            credit.on_received(500);
            credit.on_released(500);
            assert_eq!(credit.take_grant(), grant);
        }
    }

    #[test]
    fn an_overdrawn_credit_is_paid_back_before_more_comes() {
        let mut credit = Credit::new(100);
        assert_eq!(credit.initial_credit(), 100);
        credit.on_received(250);
        assert_eq!(credit.take_grant(), None);
        credit.on_released(250);
        assert_eq!(credit.take_grant(), Some(250), "the broker stands at -150 and then at 100 again");
        assert_eq!(credit.take_grant(), None);
    }

    #[test]
    fn a_stream_that_is_opened_again_gets_only_what_is_free() {
        let mut credit = Credit::new(100);
        credit.initial_credit();
        credit.on_received(70);
        assert_eq!(credit.initial_credit(), 30);
        credit.on_received(40);
        assert_eq!(credit.initial_credit(), 0);
        credit.on_released(110);
        assert_eq!(credit.take_grant(), Some(100));
    }

    #[test]
    fn a_consumer_that_keeps_up_grants_once_for_an_eighth_of_its_share() {
        let mut credit = Credit::new(800);
        credit.initial_credit();
        let mut use_frame = |_| {
            credit.on_received(10);
            credit.on_released(10);
            credit.take_grant()
        };
        assert_eq!((0..80).filter_map(&mut use_frame).collect::<Vec<_>>(), [100; 8]);
    }

    /// The broker sends what its credit allows, and the grants arrive together.
    #[test]
    fn a_consumer_that_keeps_up_gets_most_of_its_share_in_each_round_trip() {
        const SHARE_BYTES: i64 = 1000;
        for frame in 1..SHARE_BYTES {
            let mut credit = Credit::new(SHARE_BYTES as u64);
            let mut at_broker = credit.initial_credit() as i64;
            for _ in 0..10 {
                assert!(at_broker > SHARE_BYTES * 7 / 8, "{at_broker} with frames of {frame}");
                let mut granted = 0;
                while at_broker > 0 {
                    at_broker -= frame;
                    credit.on_received(frame as usize);
                    credit.on_released(frame as u64);
                    granted += credit.take_grant().unwrap_or(0) as i64;
                }
                at_broker += granted;
            }
        }
    }

    proptest! {
        /// Memory exceeds the share by at most one frame, and an empty buffer always gets more credit.
        #[test]
        fn memory_is_bounded_and_nothing_gets_stuck(
            share in 1u64..10_000, frames in proptest::collection::vec((1usize..3000, any::<bool>()), 1..200),
        ) {
            let mut credit = Credit::new(share);
            let mut at_broker = credit.initial_credit() as i64;
            let mut held = std::collections::VecDeque::new();
            for (frame, uses_up) in frames {
                if at_broker > 0 {
                    at_broker -= frame as i64;
                    credit.on_received(frame);
                    held.push_back(frame);
                } else {
                    prop_assert!(!held.is_empty(), "stuck");
                }
                prop_assert!(held.iter().sum::<usize>() < share as usize + 3000);
                if uses_up || at_broker <= 0 {
                    let used = held.pop_front().unwrap_or(0);
                    credit.on_released(used as u64);
                }
                at_broker += credit.take_grant().unwrap_or(0) as i64;
            }
        }
    }
}
