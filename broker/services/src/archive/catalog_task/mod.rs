//! The active controller's task that takes points, waits for their uploads, and writes the catalog.
//!
//! The engine's [`PointSchedule`] decides the points. `crate::restore_point` takes them, and `checkpoint` lets an operator ask for one.

mod checkpoint;
mod host;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_base::threads;
use quire_engine::Time;
use quire_engine::controller::Image;
use quire_engine::restore_point::PointSchedule;
use quire_host::catalog_writer::{CatalogError, CatalogWriter, check_ready, outdated_advice};
use quire_host::clock::Clock;
use quire_host::metadata_log::Metadata;
use quire_node::findings::{Finding, Reporter, RoundedDuration};
use quire_node::health_checks::Check;
use quire_node::shutdown::Stopping;
use quire_peers::peers::request_kind;
use quire_protocol::backoff::ExponentialBackoff;
use quire_protocol::cut::Cut;
use quire_protocol::sync::lock;
use quire_protocol::{CollectBTree, Offset, Timestamp, TopicId, TopicPartition, command, limits, sentence};
use tokio::time::{Instant, sleep, timeout};

use super::Archive;
use super::presence::{CONFLICT, Ownership};
use crate::restore_point::{Purpose, Uploader};
pub use checkpoint::CheckpointState;
use checkpoint::Checkpoints;

/// Longest time before a change reaches the catalog.
const CATALOG_INTERVAL: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_millis(50), longest: Duration::from_secs(30) };
/// A point or catalog that is this late is reported to operators.
const REPORT_AFTER: Duration = Duration::from_secs(120);
/// This exceeds the longest timeout of a transaction, which would end the delay by itself.
const ACTION_AFTER: Duration = limits::TRANSACTION_TIMEOUT_MAX.saturating_mul(2);
/// Trims wait this long after the start of a point, because they could delete its records before their upload.
const TRIM_HOLD_MAX: Duration = Duration::from_secs(8);

/// The controller's checkpoints, and what it has stored.
#[derive(Default)]
pub(super) struct CatalogState {
    checkpoints: Checkpoints,
    stored: Mutex<StoredState>,
}

/// The state of the bucket after this controller's last update of the catalog.
#[derive(Default)]
struct StoredState {
    /// The time of the catalog's oldest topic.
    restore_time: Option<Timestamp>,
    /// Up to which time the catalog has each topic. For an idle topic, that is later than the catalog says.
    times: BTreeMap<TopicId, Timestamp>,
    /// The dropped topics that no catalog needs.
    removable: BTreeSet<TopicId>,
}

/// The state of one term as the active controller.
#[derive(Default)]
struct Term {
    term: u64,
    loaded: Option<(CatalogWriter, PointSchedule)>,
    /// The last checkpoint that the schedule has been given, and the number of its point.
    scheduled: (u64, u64),
    /// The last checkpoint that the writer's point covers.
    covered: u64,
    catalogs: CatalogTimer,
}

/// When the catalog is due, and why it is late.
#[derive(Default)]
struct CatalogTimer {
    last_done: Option<Time>,
    retry: Option<(Time, Duration)>,
    delay: Option<(Time, String)>,
}

pub(super) fn start(archive: &Arc<Archive>, stopping: &Stopping) {
    archive.restore_points.set_uploader(Arc::<Archive>::downgrade(archive));
    archive.cluster.peers.register(request_kind!(Checkpoint), archive.clone(), checkpoint::respond);
    let archive = archive.clone();
    let mut stopping = stopping.clone();
    threads::spawn_task("cuts", async move {
        tokio::select! {
            () = run(&archive) => {}
            () = checkpoint::check_stored(&archive) => {}
            () = stopping.wait_for_stop() => {}
        }
    });
}

async fn run(archive: &Archive) {
    let metadata = &archive.cluster.metadata;
    let mut images = metadata.changes();
    let mut requests = archive.catalog_state.checkpoints.requested.subscribe();
    let mut ownership = archive.presence.ownership.subscribe();
    if images.wait_for(|image| image.archive().is_some()).await.is_err() {
        return;
    }
    let mut state = Term::default();
    loop {
        let quorum = metadata.quorum();
        if state.term != quorum.term || !quorum.is_leader() {
            state = Term {
                term: quorum.term,
                covered: archive.catalog_state.checkpoints.served(),
                ..Term::default()
            };
            archive.restore_points.trims_held_until.send_replace(None);
            *lock(&archive.catalog_state.stored) = StoredState::default();
        }
        images.mark_unchanged();
        let current = ownership.borrow_and_update().clone();
        if quorum.is_leader() {
            state.advance(archive, current).await;
        }
        state.report(archive);
        let now = archive.clock.now().time;
        let schedule = state.loaded.as_ref().map(|(_, schedule)| schedule);
        let retry = state.catalogs.retry.map(|(at, _)| at).filter(|at| *at > now);
        let deadlines = retry.into_iter().chain(schedule.and_then(|it| it.deadline(now)));
        let pause = deadlines.map(|at| at.since(now)).fold(POLL_INTERVAL, Duration::min);
        let has_pending = schedule.is_some_and(PointSchedule::has_pending);
        tokio::select! {
            requested = timeout(pause, requests.changed()) => if requested.is_ok() {
                state.catalogs.retry = None;
            },
            _ = ownership.changed() => state.catalogs.retry = None,
            // Each check visits all awaited partitions, so several changes share one.
            _ = images.changed(), if has_pending => sleep(BACKOFF.first).await,
        }
    }
}

impl Term {
    async fn advance(&mut self, archive: &Archive, ownership: Ownership) {
        let now = || archive.clock.now().time;
        let obstacle = match ownership {
            Ownership::Sole { term } if term == self.term => None,
            Ownership::Unknown(why) => Some(why),
            Ownership::Sole { .. } => Some(String::new()),
            Ownership::Contested => Some(CONFLICT.to_owned()),
        };
        if let Some(why) = obstacle {
            // The other cluster may write catalogs, so the newest one is loaded again afterwards.
            (self.loaded, self.scheduled) = (None, (0, 0));
            return self.catalogs.on_delay(now(), why);
        }
        if self.loaded.is_none() && self.catalogs.may_try(now()) {
            match CatalogWriter::load(archive, self.term).await {
                Ok(writer) => {
                    let has_foreign_catalog = writer.has_foreign_catalog();
                    let schedule = PointSchedule::new(
                        writer.latest_point(),
                        archive.upload_limits.interval_min,
                        BACKOFF,
                    );
                    lock(&archive.catalog_state.stored).note_times(&writer);
                    (self.loaded, self.catalogs) = (Some((writer, schedule)), CatalogTimer::default());

                    // The next catalog hides the foreign one, so the event is stored first. The ownership may change during that wait.
                    if has_foreign_catalog {
                        report_takeover(archive);
                        return archive.cluster.findings.wait_until_stored().await;
                    }
                }
                Err(error) => self.catalogs.on_failure(now(), &error),
            }
        }
        if self.loaded.as_mut().is_some_and(|(writer, _)| writer.observe_topics(archive)) {
            self.catalogs.last_done = None;
        }
        self.advance_points(archive).await;
        let Some((writer, _)) = &mut self.loaded else { return };
        let image = archive.cluster.metadata.image();
        // A checkpoint that lacks objects waits for the catalog with their replacements, and a purge for one without its topic.
        let is_awaited = (self.covered > archive.catalog_state.checkpoints.served()
            && archive.catalog_state.checkpoints.has_client())
            || !lock(&archive.catalog_state.stored).is_settled(&image);
        if !self.catalogs.is_due(now(), if is_awaited { POLL_INTERVAL } else { CATALOG_INTERVAL }) {
            return;
        }
        match writer.update(archive).await {
            Ok(()) => {
                self.catalogs = CatalogTimer { last_done: Some(now()), ..CatalogTimer::default() };
                let mut stored = lock(&archive.catalog_state.stored);
                stored.note_times(writer);
                stored.removable = writer.removable_topics();
                archive.catalog_state.checkpoints.on_stored(self.covered, writer.stored.as_ref());
            }
            Err(error) => self.catalogs.on_failure(now(), &error),
        }
    }

    async fn advance_points(&mut self, archive: &Archive) {
        let Some((writer, schedule)) = self.loaded.as_mut().filter(|(writer, _)| !writer.is_outdated) else {
            return;
        };
        let metadata = &archive.cluster.metadata;
        let before = metadata.image();
        let requested = *archive.catalog_state.checkpoints.requested.borrow();
        if requested > self.scheduled.0.max(self.covered) {
            self.scheduled = (requested, schedule.request_all(&before));
        }
        let now = archive.clock.now();
        // The update of the catalog reports why the metadata is not ready.
        if let Some(plan) = check_ready(&before).ok().and_then(|()| schedule.plan(&before, now.time)) {
            archive.restore_points.trims_held_until.send_replace(Some(Instant::now() + TRIM_HOLD_MAX));
            let notes = archive.restore_points.take(self.term, &plan, Purpose::Archive).await;
            let ended_at = archive.clock.now().time;
            match notes {
                Ok(notes) => {
                    writer.transactions.add(&before, now.timestamp, &notes);
                    schedule.finish(&plan, [&before, &metadata.image()], (ended_at, now.timestamp), notes)
                }
                Err(error) => {
                    let why = error.to_string();
                    tracing::debug!(why, "the archive's cut is tried again");
                    schedule.give_up(&plan, ended_at, &why);
                }
            }
        }
        let uploaded = schedule.take_uploaded(&metadata.image(), archive.clock.now().time);
        let is_checkpoint = self.scheduled.0 > self.covered && schedule.has_reached(self.scheduled.1);
        if is_checkpoint {
            self.covered = self.scheduled.0;
        }
        // A checkpoint can also become complete when a stalled topic is deleted.
        let nothing = |latest: &Cut| Cut { links: latest.links.clone(), ..Cut::default() };
        if let Some(cut) = uploaded.or_else(|| writer.latest_point().filter(|_| is_checkpoint).map(nothing)) {
            writer.add_point(cut, archive, is_checkpoint);
            self.catalogs.last_done = None;
        }
        if !schedule.is_uploading() {
            archive.restore_points.trims_held_until.send_replace(None);
        }
    }

    fn report(&self, archive: &Archive) {
        let of_catalog = self.catalogs.delay.as_ref().map(|(since, why)| (*since, why.as_str()));
        let of_points = self.loaded.as_ref().and_then(|(_, schedule)| schedule.longest_delay());
        let delays = Vec::from_iter(of_catalog.into_iter().chain(of_points));
        let why = Vec::from_iter(delays.iter().map(|(_, why)| *why)).join("; ");
        let now = archive.clock.now().time;
        let late =
            delays.iter().map(|(since, _)| now.since(*since)).max().filter(|late| *late >= REPORT_AFTER);
        let finding = late.map(|late| Finding {
            summary: "the archive's restore point is late".to_owned(),
            // The cause names topics, which not every reader of the status may describe.
            detail: sentence!(
                "for {}, the restore point and the compaction of {} archived topics have not advanced; '{}' shows the cause",
                RoundedDuration(late),
                if of_catalog.is_some() { "all" } else { "some" },
                command!("archive checkpoint")
            ),
            check: if late >= ACTION_AFTER { Check::RestorePointStalled } else { Check::RestorePointLate },
        });
        let outdated = self.loaded.as_ref().filter(|(writer, _)| writer.is_outdated).map(|_| Finding {
            summary: "the archive is newer than the cluster".to_owned(),
            detail: outdated_advice(),
            check: Check::ArchiveNewer,
        });
        archive.cluster.findings.report(Reporter::RestorePoints, Vec::from_iter(outdated.or(finding)));
        archive.catalog_state.checkpoints.set_delay(why);
    }
}

fn report_takeover(archive: &Archive) {
    let finding = Finding {
        summary: "another copy of this cluster has changed the archive".to_owned(),
        detail: sentence!(
            "it may have deleted records and restore points; '{}' uploads the missing records that the brokers still have, \
                 and names the others",
            command!("archive checkpoint")
        ),
        check: Check::ArchiveChanged,
    };
    archive.cluster.findings.raise(finding.into_event(archive.cluster.broker));
}

impl CatalogTimer {
    fn may_try(&self, now: Time) -> bool {
        self.retry.is_none_or(|(at, _)| at <= now)
    }

    fn is_due(&self, now: Time, interval: Duration) -> bool {
        self.may_try(now) && self.last_done.is_none_or(|at| now.since(at) >= interval)
    }

    fn on_delay(&mut self, now: Time, why: String) {
        self.delay = Some((self.delay.take().map_or(now, |(since, _)| since), why));
    }

    fn on_failure(&mut self, now: Time, error: &CatalogError) {
        let why = error.to_string();
        tracing::debug!(why, "the archive's catalog is tried again");
        let pause = self.retry.map_or(BACKOFF.first, |(_, pause)| BACKOFF.after(pause));
        (self.last_done, self.retry) = (None, Some((now + pause, pause)));
        self.on_delay(now, why);
    }
}

impl StoredState {
    fn note_times(&mut self, writer: &CatalogWriter) {
        let Some(latest) = writer.latest_point() else { return };
        self.restore_time = writer.stored.as_ref().and_then(|it| Some(it.cut.as_ref()?.time));
        self.times = latest.topics().into_iter().map(|topic| (topic, latest.time_of(topic))).collect_map();
    }

    /// Whether every topic that must leave the bucket at once may do so.
    fn is_settled(&self, image: &Image) -> bool {
        image.archive_removals().all(|id| image.keeps_for_restore_points(id) || self.removable.contains(&id))
    }
}

impl CatalogState {
    /// On the controller, returns the time of the newest restore point's oldest topic.
    pub(super) fn restore_time(&self) -> Option<Timestamp> {
        lock(&self.stored).restore_time
    }

    /// On the controller, returns the dropped topics that no catalog needs.
    pub(super) fn removable_topics(&self) -> BTreeSet<TopicId> {
        lock(&self.stored).removable.clone()
    }
}

impl Uploader for Archive {
    fn flush(&self, partition: TopicPartition, end: Offset) {
        self.uploads.flush(partition, end);
    }

    fn check_objects(&self, partitions: Vec<TopicPartition>) {
        self.uploads.request_checks(partitions);
    }
}

impl Archive {
    /// Gives a point that is under way some time to upload the records that a trim is about to delete.
    pub async fn wait_for_point(&self, time_max: Duration) {
        self.restore_points.wait_for_upload(time_max.min(TRIM_HOLD_MAX)).await;
    }

    /// On the controller, returns how much a restore would lose of the oldest topic, and the most by which that exceeds a topic's interval.
    pub(super) fn restore_point_age(&self, image: &Image) -> Option<(Duration, Duration)> {
        self.cluster.is_controller().then_some(())?;
        let (stored, now) = (lock(&self.catalog_state.stored), self.clock.now().timestamp);
        let ages = image.archived_topics().filter_map(|topic| {
            let policy = image.archive_policy(topic).filter(|policy| policy.is_copying)?;
            let time = stored.times.get(&topic.id).copied().unwrap_or(topic.created_at);
            let age = Duration::from_millis(now.0.saturating_sub(time.0).max(0) as u64);
            Some((age, age.saturating_sub(policy.interval.max(self.upload_limits.interval_min))))
        });
        ages.reduce(|all, (age, overdue)| (all.0.max(age), all.1.max(overdue)))
    }
}
