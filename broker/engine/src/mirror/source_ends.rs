//! Remembers when the source had which end, which dates the records that are not copied yet without trusting their timestamps.

use std::collections::VecDeque;
use std::time::Duration;

use quire_protocol::Offset;

use crate::Time;

const SAMPLES_MAX: usize = 64;
/// The rate of catching up is measured over one to two of these periods.
const RATE_PERIOD: Duration = Duration::from_secs(15);

/// The source had no readable record from `end` on.
#[derive(Debug, Clone, Copy)]
pub(super) struct EndSample {
    pub(super) end: Offset,
    pub(super) answered_at: Time,
    /// How old that fact could be by then.
    pub(super) delay: Duration,
}

#[derive(Debug)]
pub(super) struct SourceEnds {
    /// Ascending, and never empty. The first one applies to all earlier offsets too.
    samples: VecDeque<EndSample>,
    /// Two earlier backlogs, while the copy is behind.
    backlogs: Option<[(Time, u64); 2]>,
}

impl EndSample {
    /// Counts in monotonic time, so that a jump of the wall clock makes no backlog look young.
    pub(super) fn age(&self, now: Time) -> Duration {
        self.delay.saturating_add(now.since(self.answered_at))
    }
}

impl SourceEnds {
    pub(super) fn new(first: EndSample) -> SourceEnds {
        SourceEnds { samples: [first].into(), backlogs: None }
    }

    pub(super) fn record(&mut self, sample: EndSample, copied_to: Offset) {
        // A new leader's high watermark can be behind its predecessor's.
        if sample.end < copied_to || self.samples.back().is_some_and(|last| sample.end < last.end) {
            return;
        }
        self.samples.pop_back_if(|last| last.end == sample.end);
        self.samples.push_back(sample);
        while self.samples.get(1).is_some_and(|second| second.end <= copied_to) {
            self.samples.pop_front();
        }
        if self.samples.len() > SAMPLES_MAX {
            // Removing the sample with the closest neighbours keeps the others spread over the whole backlog.
            let span = |at: &usize| self.samples[at + 1].answered_at.since(self.samples[at - 1].answered_at);
            self.samples.remove((2..SAMPLES_MAX).min_by_key(span).unwrap_or(1));
        }
        let now = (sample.answered_at, sample.end.since(copied_to));
        self.backlogs = match self.backlogs {
            _ if now.1 == 0 => None,
            Some([_, newer]) if now.0.since(newer.0) >= RATE_PERIOD => Some([newer, now]),
            earlier => earlier.or(Some([now, now])),
        };
    }

    /// Returns the last sample from before the source had the record at `offset`.
    pub(super) fn before(&self, offset: Offset) -> EndSample {
        self.samples[self.samples.partition_point(|sample| sample.end <= offset).saturating_sub(1)]
    }

    pub(super) fn time_left(&self, now: Time, backlog: u64) -> Option<Duration> {
        let [(since, earlier), _] = self.backlogs?;
        let gained = earlier.checked_sub(backlog).filter(|gained| *gained > 0 && backlog > 0)?;
        Duration::try_from_secs_f64(now.since(since).as_secs_f64() * backlog as f64 / gained as f64).ok()
    }
}
