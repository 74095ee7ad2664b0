//! CUBIC for QUIC, behind a filter that hides random loss from it.
//!
//! quinn's BBR is not used: its estimate of the bandwidth never falls and quinn ignores its pacing rate, so it floods a shallow queue.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, Cubic, CubicConfig};
use quinn_proto::RttEstimator;
use quire_protocol::limits::CONGESTION_WINDOW_INITIAL_BYTES;

use super::{CHOSEN, CongestionControl, LONG_PATH_RTT_MIN};

/// Random loss is at most one byte for this many acknowledged ones: 3 %.
const ACKED_PER_LOST_MIN: u64 = 32;
/// Random loss exceeds that share by at most this many packets, plus a small part of the window.
const EXCESS_PACKETS_MAX: u64 = 8;
/// Busy hosts cause smaller or briefer delays than these without any queue in the network.
const QUEUE_DELAY_MIN: Duration = Duration::from_millis(2);
const QUEUE_DURATION_MIN: Duration = Duration::from_millis(20);
/// How long the filter remembers the window at which a queue overflowed.
const OVERFLOW_MEMORY: Duration = Duration::from_secs(30);

pub(crate) fn controller_factory() -> Arc<dyn ControllerFactory + Send + Sync> {
    match *CHOSEN {
        CongestionControl::Auto | CongestionControl::Bbr => Arc::new(TolerantCubicFactory),
        CongestionControl::Cubic => cubic_config(),
    }
}

fn cubic_config() -> Arc<CubicConfig> {
    let mut config = CubicConfig::default();
    config.initial_window(CONGESTION_WINDOW_INITIAL_BYTES);
    Arc::new(config)
}

struct TolerantCubicFactory;

impl ControllerFactory for TolerantCubicFactory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(TolerantCubic::new(now, mtu))
    }
}

/// CUBIC that ignores a loss on a long path unless there is another sign of congestion. A deep queue shows as delay, and a shallow one as
/// heavy loss.
#[derive(Clone)]
struct TolerantCubic {
    cubic: Cubic,
    mtu: u16,
    /// The path counts as free of queues until this time; `None` on a LAN.
    unqueued_until: Option<Instant>,
    /// The bytes lost beyond the tolerated share.
    excess_lost_bytes: u64,
    /// The time and window of the last heavy loss. Any loss near that window counts, so that the queue does not overflow as far again.
    overflow: Option<(Instant, u64)>,
}

impl TolerantCubic {
    fn new(now: Instant, mtu: u16) -> TolerantCubic {
        let cubic = Cubic::new(cubic_config(), now, mtu);
        TolerantCubic { cubic, mtu, unqueued_until: None, excess_lost_bytes: 0, overflow: None }
    }

    fn record_delivery(&mut self, now: Instant, bytes: u64, rtt: Duration, rtt_min: Duration) {
        self.excess_lost_bytes = self.excess_lost_bytes.saturating_sub(bytes / ACKED_PER_LOST_MIN);
        // A queue delays every packet, and jitter only some. So one quick packet counts for several round trips.
        if rtt <= rtt_min + (rtt_min / 4).max(QUEUE_DELAY_MIN) {
            self.unqueued_until = Some(now + (3 * rtt_min).max(QUEUE_DURATION_MIN));
        }
    }
}

impl Controller for TolerantCubic {
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, app_limited: bool, rtt: &RttEstimator) {
        match rtt.min() < LONG_PATH_RTT_MIN {
            true => self.unqueued_until = None,
            // Only the smoothed time excludes the peer's delay in acknowledging a lone packet.
            false => self.record_delivery(now, bytes, (now - sent).min(rtt.get()), rtt.min()),
        }
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost_bytes: u64) {
        let window = self.window();
        self.excess_lost_bytes += lost_bytes;
        let is_heavy = self.excess_lost_bytes > EXCESS_PACKETS_MAX * u64::from(self.mtu) + window / 64;
        let is_queued = self.unqueued_until.is_none_or(|until| until < now);
        let is_near_overflow =
            self.overflow.is_some_and(|(at, full)| now < at + OVERFLOW_MEMORY && window >= full / 10 * 9);
        let is_ecn_mark = lost_bytes == 0;
        if is_heavy || is_queued || is_near_overflow || is_ecn_mark || is_persistent {
            self.cubic.on_congestion_event(now, sent, is_persistent, lost_bytes);
            self.excess_lost_bytes = 0;
        }
        // CUBIC shrinks its window only for the first loss of a round trip.
        if is_heavy && self.window() < window {
            self.overflow = Some((now, window));
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.mtu = mtu;
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RTT: Duration = Duration::from_millis(20);

    /// Runs one round trip with packets of 1,000 bytes, and returns whether the window shrank.
    fn shrinks(cubic: &mut TolerantCubic, now: &mut Instant, rtt: Duration, acked: u64, lost: u64) -> bool {
        let (sent, before) = (*now + RTT, cubic.window());
        *now = sent + rtt;
        cubic.record_delivery(*now, acked * 1000, rtt, RTT);
        cubic.on_congestion_event(*now, sent, false, lost * 1000);
        cubic.window() < before
    }

    #[test]
    fn loss_counts_only_with_another_sign_of_congestion() {
        let first_reduction = |rtt, lost| {
            let mut now = Instant::now();
            let mut cubic = TolerantCubic::new(now, 1000);
            (0..1000).find(|_| shrinks(&mut cubic, &mut now, rtt, 100 - lost, lost))
        };
        assert_eq!(first_reduction(RTT, 2), None);
        assert_eq!(first_reduction(RTT, 12), Some(2), "heavy loss");
        assert_eq!(first_reduction(2 * RTT, 1), Some(0), "a queue");
        assert_eq!(first_reduction(RTT, 0), Some(0), "an ECN mark");
    }

    #[test]
    fn any_loss_counts_near_the_window_of_a_recent_overflow() {
        for (pause, expected) in [(Duration::ZERO, true), (OVERFLOW_MEMORY, false)] {
            let mut now = Instant::now();
            let mut cubic = TolerantCubic::new(now, 1000);
            let full = cubic.cubic.clone();
            assert!(shrinks(&mut cubic, &mut now, RTT, 100, 100));
            assert!(!shrinks(&mut cubic, &mut now, RTT, 100, 1));
            cubic.cubic = full;
            assert_eq!(shrinks(&mut cubic, &mut (now + pause), RTT, 100, 1), expected);
        }
    }
}
