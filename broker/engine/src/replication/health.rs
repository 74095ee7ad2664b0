//! The health of one replica while its log is open: whether it has every acknowledged record, and whether it accepts writes.
//!
//! ```text
//!   Trust      opened as suspect ─► Unreported ── caught up, excluded, or elected uncleanly ─┐
//!                                                                                            ▼    in the ISR
//!              log was reset ─────► Refetching ── caught up, or elected uncleanly ───────► Suspect ──────────► Trusted
//!
//!              elected, and the log must be rebuilt first ─► Salvaging (until the log is opened again)
//!
//!   Writes     Outdated ── metadata caught up ─► Accepted ── partition is closed ─► Stopped
//!              Outdated, Accepted ── holes ────► Repairing (until the log is opened again)
//!              those three ── damage ──────────► Damaged ─┬─ log was reset ───────► Accepted
//!              any ── a write or sync failed ──► Failed ──┘
//! ```
//! The two are independent: a log that is refetched accepts writes, and a trusted one may be outdated. Storage persists the reasons for
//! suspicion and reports them when the log is opened. Each input is a method, whose result says what the shard must publish.

use quire_protocol::Offset;

/// The health of a replica. `E` is the error for rejected writes, and `S` a resource that the log can run short of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health<E, S> {
    trust: Completeness,
    writes: WriteStatus<E>,
    /// Outlasts the failed append until there is enough of the resource for other brokers to rely on this one again.
    shortage: Option<S>,
    /// A failed log is reset only once: a disk that fails again is left alone until the broker restarts.
    was_reset_after_failure: bool,
}

/// Whether a replica has every record that it acknowledged.
///
/// An incomplete replica must reach the largest high watermark that a leader has sent it, `None` before the first. Its own log end is no
/// guide: a divergent tail puts it too far, and a loss not far enough.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Completeness {
    /// The replica has every committed record.
    Trusted,
    /// It may be incomplete, and the metadata does not show that yet. Registration reports only the partitions that the broker knows of,
    /// and its metadata may be older than its logs. It must not lead.
    Unreported(Option<Offset>),
    /// Its log was reset and has not caught up. It must not lead.
    Refetching(Option<Offset>),
    /// It is reported as suspect until the controller puts it in the ISR. It leads if it is elected.
    Suspect,
    /// It was elected, and neither leads nor follows until its log is rebuilt from the intact records.
    Salvaging,
}

/// Whether a replica accepts writes, and if not, the error that rejects them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteStatus<E> {
    /// The replica accepts writes.
    Accepted,
    /// The log has a later leader epoch than the metadata.
    Outdated(E),
    /// Holes hide state on which appends depend. The log is opened again once they are filled.
    Repairing(E),
    /// Records in the log are damaged beyond repair.
    Damaged(E),
    /// A write or a sync failed.
    Failed(E),
    /// The partition is being closed or removed.
    Stopped(E),
}

/// The changes to its log that an election allows the new leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ElectionKind {
    /// Lead with the log as it is. Other replicas have the records too.
    Clean,
    /// Also recover records that a reset set aside: a salvage was interrupted, or the other replicas were given up during a refetch.
    OnlyCopy,
    /// Lead even though missing or damaged records are lost.
    Unclean,
}

impl<E, S: Copy> Health<E, S> {
    /// Creates the health of a log that was just opened.
    pub fn new(trust: Completeness, writes: WriteStatus<E>, shortage: Option<S>) -> Health<E, S> {
        Health { trust, writes, shortage, was_reset_after_failure: false }
    }

    /// Returns whether the replica has every record that it acknowledged.
    pub fn completeness(&self) -> Completeness {
        self.trust
    }

    /// Returns whether the replica must catch up before the controller may count on it.
    pub fn is_incomplete(&self) -> bool {
        matches!(self.trust, Completeness::Unreported(_) | Completeness::Refetching(_))
    }

    /// Returns whether writes are rejected only because the metadata is behind the log.
    pub fn is_metadata_behind(&self) -> bool {
        matches!(self.writes, WriteStatus::Outdated(_))
    }

    /// Returns the error for writes, if they are rejected.
    pub fn write_error(&self) -> Option<&E> {
        match &self.writes {
            WriteStatus::Accepted => None,
            WriteStatus::Outdated(it)
            | WriteStatus::Repairing(it)
            | WriteStatus::Damaged(it)
            | WriteStatus::Failed(it)
            | WriteStatus::Stopped(it) => Some(it),
        }
    }

    /// Returns the resource that the log is short of.
    pub fn shortage(&self) -> Option<S> {
        self.shortage
    }

    /// Returns whether only a shortage blocks writes, so that the log should keep trying to allocate space.
    pub fn is_blocked_by_shortage(&self) -> bool {
        self.shortage.is_some() && self.write_error().is_none()
    }

    /// Returns whether the replica may lead. The only replica of a partition leads even if it is damaged or outdated, so that its intact
    /// records can be read.
    pub fn may_lead(&self, is_only_replica: bool) -> bool {
        let is_intact = self.write_error().is_none() && !self.is_incomplete();
        self.trust != Completeness::Salvaging && (is_only_replica || is_intact)
    }

    /// Returns whether a failed log may still be reset and refetched.
    pub fn may_reset_after_failure(&self) -> bool {
        !self.was_reset_after_failure
    }

    /// Handles metadata of the current broker epoch that does not count on the replica. The controller's later decisions can be relied on.
    pub fn on_excluded(&mut self) {
        if let Completeness::Unreported(_) = self.trust {
            self.trust = Completeness::Suspect;
        }
    }

    /// Handles the high watermark with which a leader accepted the replica as a follower.
    pub fn on_leader_high_watermark(&mut self, high_watermark: Offset) {
        if let Completeness::Unreported(target) | Completeness::Refetching(target) = &mut self.trust {
            *target = (*target).max(Some(high_watermark));
        }
    }

    /// Handles an unclean election or a mirror's truncation. The partition may now end before the high watermark of an earlier leader.
    pub fn on_committed_records_dropped(&mut self) {
        if let Completeness::Unreported(target) | Completeness::Refetching(target) = &mut self.trust {
            *target = None;
        }
    }

    /// Handles a follower's progress. Records before `safe_end` are as durable as the topic requires.
    pub fn on_progress(&mut self, safe_end: Offset) {
        if let Completeness::Unreported(Some(target)) | Completeness::Refetching(Some(target)) = self.trust
            && safe_end >= target
        {
            self.trust = Completeness::Suspect;
        }
    }

    /// Handles current metadata that has the replica in the ISR, while its log is intact. Returns whether that ends the suspicion.
    pub fn on_in_sync(&mut self) -> bool {
        let is_cleared = self.trust == Completeness::Suspect;
        if is_cleared {
            self.trust = Completeness::Trusted;
        }
        is_cleared
    }

    /// Handles the replica's election. A log is intact if it is neither damaged nor failed.
    pub fn on_elected(&mut self, mandate: ElectionKind, is_intact: bool, has_records_aside: bool) {
        self.trust = match mandate {
            ElectionKind::OnlyCopy | ElectionKind::Unclean if has_records_aside => Completeness::Salvaging,
            ElectionKind::Unclean if !is_intact => Completeness::Salvaging,
            ElectionKind::Unclean if self.is_incomplete() => Completeness::Suspect,
            ElectionKind::Clean | ElectionKind::OnlyCopy | ElectionKind::Unclean => self.trust,
        };
    }

    /// Handles metadata that has reached the log's leader epoch. Returns whether writes resume.
    pub fn on_metadata_caught_up(&mut self) -> bool {
        let resumes = self.is_metadata_behind();
        if resumes {
            self.writes = WriteStatus::Accepted;
        }
        resumes
    }

    /// Handles holes that hide state on which appends depend. Returns whether the state changed.
    pub fn on_blocked_by_holes(&mut self, error: E) -> bool {
        let is_first = matches!(self.writes, WriteStatus::Accepted | WriteStatus::Outdated(_));
        if is_first {
            (self.writes, self.shortage) = (WriteStatus::Repairing(error), None);
        }
        is_first
    }

    /// Handles damage in the log. Returns whether the state changed: an earlier reason to reject writes stays, unless it is temporary.
    pub fn on_damage(&mut self, error: E) -> bool {
        let is_first = matches!(
            self.writes,
            WriteStatus::Accepted | WriteStatus::Outdated(_) | WriteStatus::Repairing(_)
        );
        if is_first {
            // A damaged log neither appends nor looks for room, so a shortage would never end.
            (self.writes, self.shortage) = (WriteStatus::Damaged(error), None);
        }
        is_first
    }

    /// Handles a failed write or sync, and the shortage that caused it, if any.
    pub fn on_failure(&mut self, error: E, shortage: Option<S>) {
        (self.writes, self.shortage) = (WriteStatus::Failed(error), shortage);
    }

    /// Handles the start of a shortage, or with `None` its end.
    pub fn on_shortage(&mut self, shortage: Option<S>) {
        self.shortage = shortage;
    }

    /// Handles the start of a reset of the log.
    pub fn on_reset_started(&mut self, has_log_failed: bool) {
        self.was_reset_after_failure |= has_log_failed;
    }

    /// Handles the end of a reset, which removes the log's damage and its records. Returns whether writes resume.
    pub fn on_reset_done(&mut self) -> bool {
        if self.trust != Completeness::Salvaging {
            self.trust = Completeness::Refetching(None);
        }
        !matches!(std::mem::replace(&mut self.writes, WriteStatus::Accepted), WriteStatus::Accepted)
    }

    /// Handles the closing or removal of the partition. An earlier reason to reject writes stays.
    pub fn on_stop(&mut self, error: E) {
        if let WriteStatus::Accepted = self.writes {
            self.writes = WriteStatus::Stopped(error);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Completeness::{Refetching, Salvaging, Suspect, Trusted, Unreported};
    use super::WriteStatus::{Accepted, Damaged, Failed, Outdated, Repairing, Stopped};
    use super::*;

    type Input = fn(&mut Health<u8, ()>);

    #[test]
    fn trust_follows_its_transition_table() {
        let (five, nine) = (Some(Offset(5)), Some(Offset(9)));
        let from = [
            Trusted,
            Unreported(None),
            Unreported(five),
            Refetching(None),
            Refetching(nine),
            Suspect,
            Salvaging,
        ];
        let changed = |changes: &[(usize, Completeness)]| {
            let mut to = from;
            changes.iter().for_each(|(at, trust)| to[*at] = *trust);
            to
        };
        let table: [(Input, _); 12] = [
            (
                |it| it.on_committed_records_dropped(),
                changed(&[(2, Unreported(None)), (4, Refetching(None))]),
            ),
            (|it| it.on_excluded(), changed(&[(1, Suspect), (2, Suspect)])),
            (
                |it| it.on_leader_high_watermark(Offset(5)),
                changed(&[(1, Unreported(five)), (3, Refetching(five))]),
            ),
            (|it| it.on_progress(Offset(8)), changed(&[(2, Suspect)])),
            (|it| it.on_progress(Offset(9)), changed(&[(2, Suspect), (4, Suspect)])),
            (|it| _ = it.on_in_sync(), changed(&[(5, Trusted)])),
            (|it| it.on_elected(ElectionKind::Clean, false, true), from),
            (|it| it.on_elected(ElectionKind::OnlyCopy, false, false), from),
            (|it| it.on_elected(ElectionKind::OnlyCopy, true, true), [Salvaging; 7]),
            (|it| it.on_elected(ElectionKind::Unclean, false, false), [Salvaging; 7]),
            (
                |it| it.on_elected(ElectionKind::Unclean, true, false),
                changed(&[1, 2, 3, 4].map(|at| (at, Suspect))),
            ),
            (|it| _ = it.on_reset_done(), changed(&[0, 1, 2, 4, 5].map(|at| (at, Refetching(None))))),
        ];
        for (row, (input, expected)) in table.into_iter().enumerate() {
            let mut replicas = from.map(|trust| Health::new(trust, Accepted, None));
            replicas.iter_mut().for_each(input);
            assert_eq!(replicas.map(|it| it.trust), expected, "row {row}");
        }
        let leads = from.map(|trust| Health::<u8, ()>::new(trust, Accepted, None).may_lead(false));
        assert_eq!(leads, [true, false, false, false, false, true, false]);
    }

    #[test]
    fn writes_follow_their_transition_table() {
        let from = [Accepted, Outdated(0), Repairing(0), Damaged(0), Failed(0), Stopped(0)];
        let table: [(Input, _); 6] = [
            (
                |it| _ = it.on_metadata_caught_up(),
                [Accepted, Accepted, Repairing(0), Damaged(0), Failed(0), Stopped(0)],
            ),
            (
                |it| _ = it.on_blocked_by_holes(1),
                [Repairing(1), Repairing(1), Repairing(0), Damaged(0), Failed(0), Stopped(0)],
            ),
            (
                |it| _ = it.on_damage(1),
                [Damaged(1), Damaged(1), Damaged(1), Damaged(0), Failed(0), Stopped(0)],
            ),
            (|it| it.on_failure(1, None), [const { Failed(1) }; 6]),
            (|it| _ = it.on_reset_done(), [const { Accepted }; 6]),
            (|it| it.on_stop(1), [Stopped(1), Outdated(0), Repairing(0), Damaged(0), Failed(0), Stopped(0)]),
        ];
        for (row, (input, expected)) in table.into_iter().enumerate() {
            let mut replicas = from.clone().map(|writes| Health::new(Trusted, writes, None));
            replicas.iter_mut().for_each(input);
            assert_eq!(replicas.map(|it| it.writes), expected, "row {row}");
        }
    }
}
