//! Holds a produce stream back before each batch, and reports that to its client.
//!
//! The stream holds no produce memory while it waits, and its batch's deadline has not started. The unread batches stay in QUIC's
//! receive window.

use std::pin::pin;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::Waker;

use futures_util::task::AtomicWaker;
use quire_handlers::throttle::Throttle;
use quire_protocol::limits;
use quire_protocol::quota::QuotaKind;
use quire_protocol::stream::Throttled;
use tokio::time::{Instant, sleep_until};

use super::session::Session;

/// The receiving half's side of a stream's quota.
pub(super) struct ProduceThrottle<'a> {
    throttle: Throttle,
    /// `None` if the client or the stream does not support notices.
    notice: Option<&'a PendingNotice>,
    has_reported_quota: bool,
    /// The end of the hold that was last reported.
    reported_until: Option<Instant>,
}

/// The message that the sending half writes next.
pub(super) struct PendingNotice {
    kind: AtomicU8,
    writer: AtomicWaker,
    in_flight_bytes_max: u32,
}

const NO_NOTICE: u8 = 0;
const UNLIMITED: u8 = 1;
const LIMITED: u8 = 2;
const HELD: u8 = 3;

impl PendingNotice {
    pub(super) fn new(session: &Session) -> PendingNotice {
        // The other half of the window stays free for heartbeats, commits and credit.
        let in_flight_bytes_max = session.caller.context.memory.budgets.connection_window_bytes / 2;
        PendingNotice { kind: AtomicU8::new(NO_NOTICE), writer: AtomicWaker::new(), in_flight_bytes_max }
    }

    fn set(&self, kind: u8) {
        self.kind.store(kind, Ordering::Relaxed);
        self.writer.wake();
    }

    /// As [`PendingNotice::take`], and the next notice wakes `writer`.
    pub(super) fn take_or_register(&self, writer: &Waker) -> Option<Throttled> {
        self.writer.register(writer);
        self.take()
    }

    pub(super) fn take(&self) -> Option<Throttled> {
        let kind = self.kind.load(Ordering::Relaxed);
        if kind == NO_NOTICE {
            return None;
        }
        self.kind.store(NO_NOTICE, Ordering::Relaxed);
        Some(Throttled {
            hold_ms: if kind == HELD { limits::THROTTLE_NOTICE_INTERVAL.as_millis() as u32 } else { 0 },
            in_flight_bytes_max: if kind == UNLIMITED { 0 } else { self.in_flight_bytes_max },
        })
    }
}

impl<'a> ProduceThrottle<'a> {
    pub(super) fn new(session: &Session, notice: Option<&'a PendingNotice>) -> ProduceThrottle<'a> {
        let mut throttle = ProduceThrottle {
            throttle: session.create_throttle(QuotaKind::ProduceBytes),
            notice,
            has_reported_quota: false,
            reported_until: None,
        };
        throttle.has_quota();
        throttle
    }

    /// Whether a quota applies. Leaves a notice if that has changed.
    pub(super) fn has_quota(&mut self) -> bool {
        let has_quota = self.throttle.limit().is_some();
        if std::mem::replace(&mut self.has_reported_quota, has_quota) != has_quota
            && let Some(notice) = self.notice
        {
            notice.set(if has_quota { LIMITED } else { UNLIMITED });
        }
        has_quota
    }

    /// Waits until a batch of this length may be read.
    pub(super) async fn admit(&mut self, len: usize) {
        let mut turn = pin!(self.throttle.wait_for_turn(len));
        let Some(notice) = self.notice else { return turn.await };
        loop {
            tokio::select! {
                biased;
                () = &mut turn => return,
                () = sleep_until(self.reported_until.unwrap_or_else(Instant::now)) => {}
            }
            self.reported_until = Some(Instant::now() + limits::THROTTLE_NOTICE_INTERVAL);
            notice.set(HELD);
        }
    }
}
