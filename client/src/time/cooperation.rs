//! Makes a consumer yield to the runtime while it returns buffered records.
//!
//! A loop that awaits nothing but a consumer would otherwise keep its thread for a whole backlog, and starve heartbeats, commits and
//! the application's other tasks. tokio's budget does not suffice: it counts 128 operations, however long each record takes.

use std::pin::pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// The consumer yields after it has returned records for this long.
const TIME_SLICE: Duration = Duration::from_millis(5);

/// After the first yield the runtime polls its sockets and timers. After the second it runs the tasks that those have woken.
const YIELDS: u8 = 2;

/// Reading the clock costs as much as decoding a small record, so a quick loop reads it once for this many records.
const CLOCK_INTERVAL_RECORDS: u8 = 16;

#[derive(Debug, Default)]
pub(crate) struct TimeSlice {
    /// `None` while the consumer waits or yields.
    started: Option<Instant>,
    yields_left: u8,
    /// The number of polls in this slice, which stops at [`CLOCK_INTERVAL_RECORDS`].
    polls: u8,
    untimed_polls_left: u8,
}

impl TimeSlice {
    /// Is ready if the consumer may return a record. Otherwise the runtime polls the caller again after its other tasks.
    pub(crate) fn poll_proceed(&mut self, context: &mut Context<'_>, now: Instant) -> Poll<()> {
        // `now_or_never` polls with an empty waker. Its caller does not return to the runtime, and would take a yield for an empty buffer.
        if context.waker().data().is_null() {
            return Poll::Ready(());
        }

        if self.started.is_some_and(|started| now.duration_since(started) >= TIME_SLICE) {
            *self = TimeSlice { yields_left: YIELDS, ..TimeSlice::default() };
        }
        if self.yields_left > 0 {
            self.yields_left -= 1;
            // Unlike a plain wake-up, this puts the caller behind the runtime's I/O.
            return pin!(tokio::task::yield_now()).poll(context);
        }

        self.started.get_or_insert(now);
        Poll::Ready(())
    }

    /// As [`TimeSlice::poll_proceed`], for a caller that has not read the clock.
    #[inline]
    pub(crate) fn poll_proceed_sampled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.untimed_polls_left > 0 {
            self.untimed_polls_left -= 1;
            return Poll::Ready(());
        }

        std::task::ready!(self.poll_proceed(context, Instant::now()));
        match self.polls {
            CLOCK_INTERVAL_RECORDS => self.untimed_polls_left = CLOCK_INTERVAL_RECORDS,
            _ => self.polls += 1,
        }
        Poll::Ready(())
    }

    /// Ends the slice because the consumer waits for records, so that the next one is returned without a delay.
    pub(crate) fn end(&mut self) {
        *self = TimeSlice::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn yields_twice_after_each_slice_and_not_after_a_wait() {
        let waker = std::future::poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        let origin = Instant::now();
        let proceeds = |slice: &mut TimeSlice, millis| {
            let now = origin + Duration::from_millis(millis);
            slice.poll_proceed(&mut Context::from_waker(&waker), now).is_ready()
        };

        let mut slice = TimeSlice::default();
        let results = [0, 4, 5, 50, 100, 104].map(|millis| proceeds(&mut slice, millis));
        assert_eq!(results, [true, true, false, false, true, true]);

        slice.end();
        assert!(proceeds(&mut slice, 1000));

        let late =
            std::future::poll_fn(|context| slice.poll_proceed(context, origin + Duration::from_secs(2)));
        assert_eq!(futures_util::FutureExt::now_or_never(late), Some(()));
    }
}
