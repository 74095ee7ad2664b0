//! Decides how many records the member asks each leader for.
//!
//! The fetches in flight together ask for no more records than the member can start. A fetch that waits at an idle leader therefore
//! keeps workers from the backlog of another. So while one leader has a backlog, no fetch waits, and the idle leaders are only probed.

use std::time::{Duration, Instant};

use quire_protocol::BrokerId;

use super::session::Session;
use super::{Phase, Scheduler};

const WAIT: Duration = Duration::from_millis(500);
/// The wait if there are fewer free workers than leaders, so that the leaders take turns.
const SHORT_WAIT: Duration = Duration::from_millis(50);
/// The time between fetches from an idle leader while another has a backlog.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// Beyond one record for each worker, the member takes as many as it has finished in this time.
const READ_AHEAD_TIME: Duration = Duration::from_millis(10);
/// Half of a partition's default limit of locks, so that one member does not hold them all.
pub(super) const READ_AHEAD_RECORDS_MAX: usize = 1000;
const READ_AHEAD_BYTES_MAX: usize = 16 << 20;

/// Counts the records that were finished lately.
#[derive(Debug)]
pub(super) struct RecentRecords {
    period_start: Instant,
    in_period: usize,
    in_previous_period: usize,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Fetch {
    pub broker: BrokerId,
    pub records: usize,
    pub wait: Duration,
}

impl RecentRecords {
    pub(super) fn new(now: Instant) -> RecentRecords {
        RecentRecords { period_start: now, in_period: 0, in_previous_period: 0 }
    }

    pub(super) fn add(&mut self, now: Instant, records: usize) {
        let age = now.saturating_duration_since(self.period_start);
        if age >= READ_AHEAD_TIME {
            let in_previous_period = if age < 2 * READ_AHEAD_TIME { self.in_period } else { 0 };
            *self = RecentRecords { in_previous_period, ..RecentRecords::new(now) };
        }
        self.in_period += records;
    }

    fn count(&self, now: Instant) -> usize {
        if now >= self.period_start + 2 * READ_AHEAD_TIME {
            0
        } else {
            self.in_period.max(self.in_previous_period)
        }
    }
}

impl Scheduler {
    /// Returns the fetches to start, and when to decide again although nothing has happened.
    pub(super) fn plan_fetches(&self, now: Instant) -> (Vec<Fetch>, Option<Instant>) {
        if self.phase != Phase::Running || self.is_paused {
            return (Vec::new(), None);
        }
        let sessions = || self.sessions.iter().filter(|(_, session)| session.can_fetch());
        let with_backlog = sessions().filter(|(_, session)| session.has_backlog).count();
        let requested: usize = self.sessions.values().map(|session| session.requested).sum();
        let free_workers = self.free_workers().saturating_sub(self.queue.len());

        // Workers that have each finished one record at the same moment are not quick. The size of a job shows a quick handler even if
        // a distant leader keeps the member from finishing many records.
        let quick_records =
            self.recent.count(now).saturating_sub(self.limits.workers).max(self.job_records - 1);
        let read_ahead = match self.queued_bytes < READ_AHEAD_BYTES_MAX {
            true => quick_records.min(READ_AHEAD_RECORDS_MAX),
            false => 0,
        };
        let capacity = self.limits.workers.saturating_add(read_ahead);
        let mut room = capacity.saturating_sub(self.records_in_jobs + self.queue.len() + requested);
        if room < read_ahead / 2 && !self.queue.is_empty() {
            return (Vec::new(), None);
        }

        // The leader that has waited longest is first, so that a backlog cannot starve the others.
        let mut ready: Vec<(&BrokerId, &Session)> =
            sessions().filter(|(_, session)| session.requested == 0).collect();
        ready.sort_by_key(|(_, session)| session.fetched_at);
        let (mut fetches, mut decide_at) = (Vec::new(), None::<Instant>);
        for (&broker, session) in ready {
            let is_probed = with_backlog > 0 && !session.has_backlog;
            let due = if is_probed {
                session.retry_at.max(session.fetched_at + PROBE_INTERVAL)
            } else {
                session.retry_at
            };
            if due > now {
                decide_at = Some(decide_at.map_or(due, |at| at.min(due)));
                continue;
            }

            let (records, wait) = match free_workers / sessions().count() {
                _ if session.has_backlog => (capacity.div_ceil(with_backlog), Duration::ZERO),
                _ if is_probed => (1, Duration::ZERO),
                0 => (free_workers.min(1), SHORT_WAIT),
                share => (share, WAIT),
            };
            let records = records.min(room);
            if records > 0 {
                room -= records;
                fetches.push(Fetch { broker, records, wait });
            }
        }
        (fetches, decide_at)
    }
}
