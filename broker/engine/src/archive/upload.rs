//! Decides which job is due for the archive of one partition, during one leadership.
//!
//! ```text
//!   idle ── start ──► running ── on_job_done ──► proposing ── the image has another manifest ──► idle
//! ```
//! A sweep runs beside that cycle. Each kind of job has its own retry delay, so that one that keeps failing does not stop the others.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_protocol::archive::{ArchiveHead, ObjectRef};
use quire_protocol::archive_job::{
    ArchiveJob, JobReport, ManifestSummary, UploadCause, UploadLimits, UploadRange,
};
use quire_protocol::backoff::ExponentialBackoff;
use quire_protocol::topic_config::precision::{deletion_bytes, deletion_span};
use quire_protocol::{Offset, Timestamp};

use super::view::UploadView;
use crate::Time;
use crate::mutant::{self, Mutant};

/// The longest delay before a check that has found damage is repeated.
const CHECK_DELAY_MAX: Duration = Duration::from_secs(3600);

/// The uploads of a partition that this broker leads. Call [`PartitionUpload::observe`] before each decision.
#[derive(Debug, Default)]
pub struct PartitionUpload {
    limits: UploadLimits,
    state: State,
    /// The head that was last observed.
    head: ArchiveHead,
    /// Describes that head's manifest, once a job has read or written it.
    summary: Option<ManifestSummary>,
    waiting: Option<Waiting>,
    /// Records below this offset do not wait for the interval.
    flush_to: Offset,
    /// Whether an object may be missing, so that all must be checked.
    is_check_due: bool,
    sweeps: Sweeps,
    retries: BTreeMap<Step, Retry>,
}

/// How far a partition's archive is behind its log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UploadProgress {
    /// The committed offsets beyond the head's end.
    pub lag: u64,
    /// The append time of the first of them.
    pub oldest_waiting: Option<Timestamp>,
    /// Why the archive does not advance.
    pub cause: Option<UploadCause>,
}

#[derive(Debug, Default)]
enum State {
    #[default]
    Idle,
    /// The job started from this manifest.
    Running(Option<ObjectRef>),
    Proposing(Box<Proposal>),
}

#[derive(Debug)]
struct Proposal {
    head: ArchiveHead,
    summary: ManifestSummary,
    delivery: Delivery,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Delivery {
    Due,
    Sent,
    Answered(Time),
}

/// The first committed record beyond the head's end.
#[derive(Debug, Clone, Copy)]
struct Waiting {
    offset: Offset,
    seen_at: Time,
    append_time: Timestamp,
}

#[derive(Debug, Default)]
struct Sweeps {
    is_running: bool,
    /// The generation that the last sweep used.
    done: Option<u64>,
    orphans_due: Option<Time>,
    /// No stored catalog has a manifest before this generation.
    cataloged: u64,
    /// A later generation, and the revision that a catalog must reach to have it.
    awaited: Option<(u64, u64)>,
}

/// The steps that fail separately, in the order in which their causes are reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Propose,
    Upload,
    Adopt,
    Load,
    Expire,
    Replace,
    CheckLocal,
    CheckAll,
    Sweep,
}

#[derive(Debug)]
struct Retry {
    at: Time,
    delay: Duration,
    /// `None` after a job that found nothing to do.
    cause: Option<UploadCause>,
}

impl PartitionUpload {
    /// Creates the machine of a new leadership.
    pub fn new(limits: UploadLimits) -> PartitionUpload {
        PartitionUpload { limits, ..PartitionUpload::default() }
    }

    /// Uploads the records below `to` without waiting for the interval.
    pub fn flush(&mut self, to: Offset) {
        self.flush_to = self.flush_to.max(to);
    }

    /// Looks for all objects in the bucket now.
    pub fn request_check(&mut self) {
        self.is_check_due = true;
        self.hasten_checks();
    }

    /// Applies the current metadata, log and time.
    pub fn observe(&mut self, view: &UploadView<'_>) {
        if let Some(head) = view.head.filter(|head| head.generation != self.head.generation) {
            self.observe_head(head);
        }
        self.give_up_ignored_proposal(view.now.time);
        self.observe_waiting(view);
        let sweeps = &mut self.sweeps;
        sweeps.orphans_due.get_or_insert(view.now.time + self.limits.grace);
        // A busy partition's newest head is never in the catalog, so an earlier one is awaited.
        if let Some((generation, _)) = sweeps.awaited.take_if(|(_, index)| *index <= view.catalog_index) {
            sweeps.cataloged = generation;
        }
        // The manifest's generation counts, because a trim's head shares its generation with the upload that it has overtaken.
        if let Some(&(generation, _)) = self.summary.as_ref().and_then(|summary| summary.generations.last()) {
            match view.head_index <= view.catalog_index {
                true => sweeps.cataloged = generation,
                false => sweeps.awaited = sweeps.awaited.or(Some((generation, view.head_index))),
            }
        }
        if !self.retries.is_empty() && self.summary.is_some() && view.is_continuing {
            let due = self.due_jobs(view);
            self.retries.retain(|step, _| {
                *step == Step::Propose || due.iter().flatten().any(|job| Step::of(job) == *step)
            });
        }
    }

    /// Returns the most urgent job that can start now.
    pub fn next_job(&self, view: &UploadView<'_>) -> Option<ArchiveJob> {
        self.due_jobs(view).into_iter().flatten().find(|job| {
            let is_free = match job {
                ArchiveJob::Sweep { .. } => !self.sweeps.is_running,
                _ => matches!(self.state, State::Idle),
            };
            is_free && self.may_try(Step::of(job), view.now.time)
        })
    }

    /// Notes that the job from [`PartitionUpload::next_job`] runs, with the head of that view.
    pub fn start(&mut self, view: &UploadView<'_>, job: &ArchiveJob) {
        match job {
            ArchiveJob::Sweep { .. } => return self.sweeps.is_running = true,
            // A job may take only a part, and the rest is due too.
            ArchiveJob::Upload(range) if view.log.ready_bytes < self.limits.object_bytes => {
                self.flush(range.below)
            }
            _ => {}
        }
        self.state = State::Running(self.head.manifest.clone());
    }

    /// Applies the result of a job.
    pub fn on_job_done(&mut self, now: Time, job: &ArchiveJob, result: Result<JobReport, UploadCause>) {
        let step = Step::of(job);
        let is_current = matches!(&self.state, State::Running(base) if *base == self.head.manifest);
        match step {
            Step::Sweep => self.sweeps.is_running = false,
            _ => self.state = State::Idle,
        }
        match (job, result) {
            // The controller reports the pause, once for all partitions. A missing controller has a finding too.
            (_, Err(UploadCause::DeletionPaused)) => return self.postpone(step, now, None),
            (_, Err(cause)) => {
                self.is_check_due |= matches!(cause, UploadCause::Damaged(_));
                return self.postpone(step, now, Some(cause));
            }
            (ArchiveJob::Sweep { generation }, Ok(report)) => {
                self.is_check_due |= report.lacks_objects;
                self.sweeps.done = self.sweeps.done.max(*generation);
                self.sweeps.orphans_due = Some(now + self.limits.orphan_interval);
            }
            // The controller has stored a proposal that was given up.
            _ if !is_current => {}
            (_, Ok(JobReport { head: Some(head), summary, .. })) => {
                self.state = State::Proposing(Box::new(Proposal { head, summary, delivery: Delivery::Due }));
            }
            (ArchiveJob::Load, Ok(report)) => self.summary = Some(report.summary),
            (ArchiveJob::Check { .. }, Ok(_)) => {}
            (_, Ok(_)) => return self.postpone(step, now, None),
        }
        self.is_check_due &= step != Step::CheckAll;
        self.retries.remove(&step);
    }

    /// Returns the head to send to the controller. [`PartitionUpload::on_proposed`] must follow.
    pub fn take_proposal(&mut self, now: Time) -> Option<ArchiveHead> {
        let may_try = self.may_try(Step::Propose, now);
        match &mut self.state {
            State::Proposing(proposal) if may_try && proposal.delivery == Delivery::Due => {
                proposal.delivery = Delivery::Sent;
                // Trims since the job's start are applied to its result, so that frequent ones cannot stop the uploads.
                let generation = proposal.head.generation.max(self.head.generation + 1);
                Some(ArchiveHead { generation, ..proposal.head.trimmed(self.head.start) })
            }
            _ => None,
        }
    }

    /// Applies the controller's response. Only the image shows whether the head was accepted.
    pub fn on_proposed(&mut self, now: Time, result: Result<(), String>) {
        let State::Proposing(proposal) = &mut self.state else { return };
        match result {
            _ if proposal.delivery != Delivery::Sent => {}
            Ok(()) => proposal.delivery = Delivery::Answered(now),
            Err(why) => {
                proposal.delivery = Delivery::Due;
                self.postpone(Step::Propose, now, Some(UploadCause::Controller(why)));
            }
        }
    }

    /// Returns the lag and its cause.
    pub fn progress(&self, view: &UploadView<'_>) -> UploadProgress {
        let blocker = || match self.waiting {
            Some(_) if !self.has_waited(view) => None,
            Some(_) if !view.is_continuing => {
                Some(UploadCause::Log("the leader's log does not continue the archive yet".to_owned()))
            }
            Some(waiting) if view.log.stable_end <= waiting.offset => {
                Some(UploadCause::OpenTransaction(view.log.stable_end))
            }
            _ => None,
        };
        UploadProgress {
            lag: self.waiting.map_or(0, |waiting| view.log.high_watermark.0.saturating_sub(waiting.offset.0)),
            oldest_waiting: self.waiting.map(|waiting| waiting.append_time),
            cause: self.retries.values().find_map(|retry| retry.cause.clone()).or_else(blocker),
        }
    }

    fn observe_head(&mut self, head: &ArchiveHead) {
        let before = std::mem::replace(&mut self.head, head.clone());
        let is_trim = before.manifest == head.manifest;
        self.retries.remove(&Step::Propose);
        if before.start < head.start {
            // The missing objects may no longer be needed.
            self.hasten_checks();
        }
        self.summary.take_if(|_| !is_trim || before.end != head.end);
        match &mut self.state {
            // An adoption has kept a damaged manifest.
            State::Proposing(proposal) if is_trim && proposal.head.manifest == head.manifest => {
                self.state = State::Idle
            }
            State::Proposing(proposal) if is_trim => proposal.delivery = Delivery::Due,
            State::Proposing(proposal) => {
                let is_own = proposal.head.manifest == head.manifest && proposal.head.end == head.end;
                self.summary = is_own.then(|| std::mem::take(&mut proposal.summary));
                self.state = State::Idle;
            }
            State::Idle | State::Running(_) => {}
        }
    }

    fn give_up_ignored_proposal(&mut self, now: Time) {
        if let State::Proposing(proposal) = &self.state
            && let Delivery::Answered(at) = proposal.delivery
            && now.since(at) >= self.limits.retry_delay_max
        {
            self.state = State::Idle;
            self.retries.remove(&Step::Propose);
            self.postpone(
                Step::Upload,
                now,
                Some(UploadCause::Controller("it ignored the new head".to_owned())),
            );
        }
    }

    fn observe_waiting(&mut self, view: &UploadView<'_>) {
        let offset = view.upload_start();
        let known = self.waiting.filter(|waiting| waiting.offset == offset);
        let mut waiting =
            known.unwrap_or(Waiting { offset, seen_at: view.now.time, append_time: view.now.timestamp });
        if let Some(append_time) = self.summary.as_ref().and_then(|summary| summary.next_append_time) {
            waiting.append_time = waiting.append_time.min(append_time);
        }
        self.waiting = (view.is_copying && view.log.high_watermark > offset).then_some(waiting);
    }

    /// Returns the jobs that are due, most urgent first. Other jobs precede the upload, which may always be due.
    fn due_jobs(&self, view: &UploadView<'_>) -> [Option<ArchiveJob>; 6] {
        let check = |below| ArchiveJob::Check { below, replacement: replacement(view) };
        let check_all = self.is_check_due.then(|| check(None));
        match &self.summary {
            _ if view.must_adopt => [Some(ArchiveJob::Adopt), None, None, None, None, None],
            _ if !view.is_continuing => [None; 6],
            None => [Some(ArchiveJob::Load), check_all, None, None, None, None],
            Some(summary) => [
                due_expiry(view, summary),
                self.due_replacement(view, summary),
                view.log.awaits_check.map(|below| check(Some(below))),
                check_all,
                self.due_upload(view),
                self.due_sweep(view, summary),
            ],
        }
    }

    fn due_upload(&self, view: &UploadView<'_>) -> Option<ArchiveJob> {
        // An empty log that starts later needs a head too, if a cut waits for it.
        let end = view.head.map_or(Offset::ZERO, |head| head.end);
        let is_due =
            view.log.ready_bytes >= self.limits.object_bytes || self.flush_to > end || self.has_waited(view);
        (is_due && view.is_copying && end < view.log.stable_end)
            .then(|| ArchiveJob::Upload(upload_range(view)))
    }

    /// The append time counts too, so that frequent changes of the leader do not postpone an upload forever.
    fn has_waited(&self, view: &UploadView<'_>) -> bool {
        self.waiting.is_some_and(|waiting| {
            view.now.time.since(waiting.seen_at).max(view.now.age_of(waiting.append_time))
                >= view.interval.max(self.limits.interval_min)
        })
    }

    fn due_replacement(&self, view: &UploadView<'_>, summary: &ManifestSummary) -> Option<ArchiveJob> {
        let head = view.head?;
        let (range, stored_cut) = replacement(view).filter(|_| view.stored_cut.is_some())?;
        let log = &view.log;
        let is_bloated = head.bytes > log.bytes.saturating_mul(2) && log.compacted_to > head.start;
        let has_deleted_keys = log.removed_to > summary.removed_to.max(head.start)
            && view.now.age_of(summary.replaced_at) >= view.delete_retention.max(view.interval);
        (is_bloated || has_deleted_keys).then_some(ArchiveJob::Replace { range, stored_cut })
    }

    fn due_sweep(&self, view: &UploadView<'_>, summary: &ManifestSummary) -> Option<ArchiveJob> {
        view.head?;
        let is_released = |(generation, written_at): &&(u64, Timestamp)| {
            (*generation <= self.sweeps.cataloged || mutant::is_on(Mutant::RemoveAfterCatalog))
                && view.now.is_trusted
                && view.now.age_of(*written_at) >= self.limits.grace
        };
        let generation = summary.generations.iter().rfind(is_released).map(|(generation, _)| *generation);
        let is_due =
            generation > self.sweeps.done || self.sweeps.orphans_due.is_some_and(|at| at <= view.now.time);
        is_due.then_some(ArchiveJob::Sweep { generation })
    }

    /// Ends the delay of failed checks. Their cause stays until one succeeds.
    fn hasten_checks(&mut self) {
        for (_, retry) in self.retries.range_mut(Step::CheckLocal..=Step::CheckAll) {
            retry.at = Time::ZERO;
        }
    }

    fn may_try(&self, step: Step, now: Time) -> bool {
        self.retries.get(&step).is_none_or(|retry| retry.at <= now)
    }

    fn postpone(&mut self, step: Step, now: Time, cause: Option<UploadCause>) {
        // A job that found nothing to do can stay due on an idle partition, where each attempt costs a request.
        // Each attempt at a replacement can leave a copy of the whole log in the bucket, and delays the uploads.
        let is_costly = step == Step::Replace || (cause.is_none() && step == Step::Expire);
        let longest = match (step, &cause) {
            _ if is_costly => self.limits.grace,
            (Step::CheckLocal | Step::CheckAll, Some(UploadCause::Damaged(_))) => CHECK_DELAY_MAX,
            _ => self.limits.retry_delay_max,
        };
        let backoff = ExponentialBackoff { first: self.limits.retry_delay_min, longest };
        let delay = self.retries.get(&step).map_or(backoff.nth(0), |retry| backoff.after(retry.delay));
        self.retries.insert(step, Retry { at: now + delay, delay, cause });
    }
}

impl Step {
    fn of(job: &ArchiveJob) -> Step {
        match job {
            ArchiveJob::Load => Step::Load,
            ArchiveJob::Adopt => Step::Adopt,
            ArchiveJob::Upload(_) => Step::Upload,
            ArchiveJob::Replace { .. } => Step::Replace,
            ArchiveJob::Expire { .. } => Step::Expire,
            ArchiveJob::Check { below: Some(_), .. } => Step::CheckLocal,
            ArchiveJob::Check { below: None, .. } => Step::CheckAll,
            ArchiveJob::Sweep { .. } => Step::Sweep,
        }
    }
}

/// The size counts each offset once: in the archive, or else in the log.
fn due_expiry(view: &UploadView<'_>, summary: &ManifestSummary) -> Option<ArchiveJob> {
    let head = view.head?;
    let oldest = summary.oldest?;
    let keep_bytes = view.retention_bytes;
    let age_ms =
        view.retention.filter(|_| view.now.is_trusted).and_then(|age| i64::try_from(age.as_millis()).ok());
    let before = age_ms.map(|age_ms| Timestamp(view.now.timestamp.0.saturating_sub(age_ms)));
    let is_due = oldest.end <= head.start
        || before.is_some_and(|before| oldest.max_append_time < before)
        || keep_bytes
            .is_some_and(|keep| head.bytes + view.log.unarchived_bytes >= keep.saturating_add(oldest.bytes));
    is_due.then_some(ArchiveJob::Expire { before, keep_bytes })
}

/// Returns the arguments of a job that replaces all objects, if the log has every record that a restore needs.
fn replacement(view: &UploadView<'_>) -> Option<(UploadRange, Offset)> {
    let (head, log) = (view.head?, &view.log);
    let stored_cut = match view.stored_cut {
        Some(stored_cut) => stored_cut,
        None => (log.compacted_to.max(log.removed_to) <= head.start).then_some(head.start)?,
    };
    let is_possible = view.is_copying
        && log.compacted_to <= stored_cut
        && log.start <= head.start
        && head.end <= log.stable_end;
    is_possible.then(|| (upload_range(view), stored_cut))
}

fn upload_range(view: &UploadView<'_>) -> UploadRange {
    let (span_max, bytes_max) = (view.retention.map(deletion_span), view.retention_bytes.map(deletion_bytes));
    UploadRange { below: view.log.stable_end, span_max, bytes_max, is_compacted: view.is_compacted }
}
