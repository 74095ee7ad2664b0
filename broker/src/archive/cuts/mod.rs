//! The active controller's task that takes cuts, waits for their uploads, and writes the catalog.
//!
//! `quire_engine::archive::cut` explains a cut. `steps` carries it out between brokers, and `checkpoint` lets an operator ask for one.

mod checkpoint;
mod steps;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_base::threads;
use quire_engine::archive::cut::{PendingCut, cut_interval, is_overtaken};
use quire_engine::controller::Image;
use quire_protocol::backoff::ExponentialBackoff;
use quire_protocol::cut::PartitionCut;
use quire_protocol::{TopicPartition, limits};
use quire_shard::metadata_log::Metadata;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::Archive;
use super::catalog::{CatalogWriter, OUTDATED, check_ready};
use crate::findings::{Finding, HealthCheck, RoundedDuration};
use crate::peers::request_kind;
use crate::shutdown::Stopping;
pub(crate) use checkpoint::CheckpointState;
use checkpoint::Checkpoints;

/// Longest time before a change reaches the catalog.
const CATALOG_INTERVAL: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failure doubles, because each attempt at a cut may delay commits.
const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_millis(50), longest: Duration::from_secs(30) };
/// A cut or catalog that is this late is reported to operators.
const REPORT_AFTER: Duration = Duration::from_secs(120);
/// This exceeds the longest timeout of a transaction, which would end the delay by itself.
const ACTION_AFTER: Duration = limits::TRANSACTION_TIMEOUT_MAX.saturating_mul(2);
/// Trims wait this long after the start of a cut, because they could delete its records before their upload.
const TRIM_HOLD_MAX: Duration = Duration::from_secs(8);
/// After so many cuts in a row that a trim has overtaken, the next one counts, because a restore would otherwise lose ever more.
const OVERTAKEN_MAX: u32 = 3;

/// This broker's part in cuts.
#[derive(Default)]
pub(super) struct Cuts {
    notes: Mutex<Option<steps::Notes>>,
    checkpoints: Checkpoints,
    /// Set while this controller has a cut under way.
    trims_held_until: watch::Sender<Option<Instant>>,
    /// One trim at a time waits at the controller, because markers use the same connection.
    trim_turn: tokio::sync::Mutex<()>,
}

/// The state of one term as the active controller.
#[derive(Default)]
struct Term {
    term: u64,
    writer: Option<CatalogWriter>,
    /// The cut that is being uploaded, with the last requested checkpoint and the image from before it began.
    pending: Option<(PendingCut, u64, Arc<Image>)>,
    overtaken: u32,
    /// The last checkpoint that the writer's cut covers.
    covered: u64,
    cuts: Schedule,
    catalogs: Schedule,
}

/// When a recurring job is due, and why it is late.
#[derive(Default)]
struct Schedule {
    last_done: Option<Instant>,
    retry: Option<(Instant, Duration)>,
    delay: Option<(Instant, String)>,
}

pub(super) fn start(archive: &Arc<Archive>, stopping: &Stopping) {
    archive.cluster.peers.register(request_kind!(Cut), archive.clone(), steps::respond);
    archive.cluster.peers.register(request_kind!(Checkpoint), archive.clone(), checkpoint::respond);
    let archive = archive.clone();
    let mut stopping = stopping.clone();
    threads::spawn_task("cuts", async move {
        tokio::select! {
            () = run(&archive) => {}
            () = stopping.wait_for_stop() => {}
        }
    });
}

async fn run(archive: &Archive) {
    let metadata = &archive.cluster.metadata;
    let mut images = metadata.changes();
    let mut requests = archive.cuts.checkpoints.requested.subscribe();
    if images.wait_for(|image| image.archive().is_some()).await.is_err() {
        return;
    }
    let mut state = Term::default();
    loop {
        let quorum = metadata.quorum();
        if state.term != quorum.term || !quorum.is_leader() {
            state = Term { term: quorum.term, covered: archive.cuts.checkpoints.served(), ..Term::default() };
            archive.cuts.trims_held_until.send_replace(None);
        }
        let interval = cut_interval(&images.borrow_and_update());
        if quorum.is_leader() {
            state.advance(archive, interval).await;
        }
        state.report(archive);
        let pauses = [state.cuts.retry, state.catalogs.retry].into_iter().flatten().map(|(_, pause)| pause);
        let pause = pauses.chain(interval).fold(POLL_INTERVAL, Duration::min);
        tokio::select! {
            requested = timeout(pause, requests.changed()) => if requested.is_ok() {
                (state.cuts.retry, state.catalogs.retry) = (None, None);
            },
            // Each check visits all awaited partitions, so several changes share one.
            _ = images.changed(), if state.pending.is_some() => sleep(BACKOFF.first).await,
        }
    }
}

impl Term {
    async fn advance(&mut self, archive: &Archive, interval: Option<Duration>) {
        if self.writer.is_none() && self.catalogs.is_due(Duration::ZERO) {
            match CatalogWriter::load(archive, self.term).await {
                Ok(writer) => (self.writer, self.catalogs) = (Some(writer), Schedule::default()),
                Err(why) => self.catalogs.on_failure(why),
            }
        }
        if let Err(why) = self.advance_cut(archive, interval).await {
            self.cuts.on_failure(why);
        }
        if self.pending.is_none() {
            archive.cuts.trims_held_until.send_replace(None);
        }
        let interval = interval.map_or(CATALOG_INTERVAL, |interval| interval.min(CATALOG_INTERVAL));
        let Some(writer) = self.writer.as_mut().filter(|_| self.catalogs.is_due(interval)) else { return };
        match writer.update(archive).await {
            Ok(()) => {
                self.catalogs = Schedule { last_done: Some(Instant::now()), ..Schedule::default() };
                archive.cuts.checkpoints.on_stored(self.covered, writer.stored.as_ref());
            }
            Err(why) => self.catalogs.on_failure(why),
        }
    }

    async fn advance_cut(&mut self, archive: &Archive, interval: Option<Duration>) -> Result<(), String> {
        let (Some(writer), Some(interval)) = (self.writer.as_mut().filter(|it| !it.is_outdated), interval)
        else {
            (self.pending, self.cuts) = Default::default();
            return Ok(());
        };
        let requested = *archive.cuts.checkpoints.requested.borrow();
        let image = archive.cluster.metadata.image();
        let is_urgent = requested > self.covered || writer.lacks_topic(&image);
        let (mut pending, covers, before) = match self.pending.take() {
            Some(pending) => pending,
            None if self.cuts.is_due(if is_urgent { Duration::ZERO } else { interval }) => {
                check_ready(&image)?;
                archive.cuts.trims_held_until.send_replace(Some(Instant::now() + TRIM_HOLD_MAX));
                self.cuts.last_done = Some(Instant::now());
                (steps::take_cut(archive, self.term).await?, requested, image)
            }
            None => return Ok(()),
        };
        let image = archive.cluster.metadata.image();
        if let Some((id, awaited)) = pending.check(&image).map_err(|error| error.to_string())? {
            self.cuts.on_delay(describe_wait(&image, id, awaited));
            self.pending = Some((pending, covers, before));
            return Ok(());
        }
        let cut = pending.into_cut();
        if self.overtaken < OVERTAKEN_MAX && is_overtaken(&cut, &before, &image) {
            self.overtaken += 1;
            return Err("a trim or retention deleted unread records during the cut".to_owned());
        }
        writer.set_cut(cut, &image, covers > self.covered);
        (self.covered, self.overtaken) = (covers, 0);
        (self.cuts.retry, self.cuts.delay, self.catalogs.last_done) = (None, None, None);
        Ok(())
    }

    fn report(&self, archive: &Archive) {
        let delays = Vec::from_iter(self.catalogs.delay.iter().chain(&self.cuts.delay));
        let why = Vec::from_iter(delays.iter().map(|(_, why)| why.as_str())).join("; ");
        let late = delays.iter().map(|(since, _)| since.elapsed()).max().filter(|late| *late >= REPORT_AFTER);
        let finding = late.map(|late| Finding {
            summary: "the archive's checkpoint is late".to_owned(),
            // The cause names topics, which not every reader of the status may describe.
            detail: format!(
                "for {}, the moment of a restore and the compaction of archived topics have not advanced; 'quire archive checkpoint' \
                 shows the cause, and remote.log.copy.disable=true leaves a stalled topic out",
                RoundedDuration(late)
            ),
            needs_action: late >= ACTION_AFTER,
        });
        let outdated = self.writer.as_ref().filter(|writer| writer.is_outdated).map(|_| Finding {
            summary: "the archive is newer than the cluster".to_owned(),
            detail: OUTDATED.to_owned(),
            needs_action: true,
        });
        archive.cluster.findings.report(HealthCheck::Cuts, Vec::from_iter(outdated.or(finding)));
        archive.cuts.checkpoints.set_delay(why);
    }
}

impl Schedule {
    fn is_due(&self, interval: Duration) -> bool {
        self.retry.is_none_or(|(at, pause)| at.elapsed() >= pause)
            && self.last_done.is_none_or(|at| at.elapsed() >= interval)
    }

    fn on_delay(&mut self, why: String) {
        let since = self.delay.take().map_or_else(Instant::now, |(since, _)| since);
        self.delay = Some((since, why));
    }

    fn on_failure(&mut self, why: String) {
        tracing::debug!(why, "the archive's checkpoint is tried again");
        let pause = self.retry.map_or(BACKOFF.first, |(_, pause)| BACKOFF.after(pause));
        (self.last_done, self.retry) = (None, Some((Instant::now(), pause)));
        self.on_delay(why);
    }
}

impl Archive {
    /// Fails unless this broker is still the controller of `term`. Its image then has every change from before the call.
    pub(super) async fn confirm_controller(&self, term: u64) -> Result<(), String> {
        let is_confirmed = self.cluster.metadata.confirm_leadership(term).await;
        is_confirmed.then_some(()).ok_or_else(|| "no majority has confirmed the controller".to_owned())
    }
}

fn describe_wait(image: &Image, id: TopicPartition, cut: &PartitionCut) -> String {
    let archived = image.archive_head(id).map(|head| head.end).unwrap_or_default();
    let cause = match cut.open.iter().find(|open| open.first_offset == archived) {
        Some(open) => {
            format!("a transaction of producer {} was open there, and must end first", open.producer.id)
        }
        None => "'quire archive status' shows the uploads".to_owned(),
    };
    format!("{} is archived up to offset {archived} of {}; {cause}", image.partition_name(id), cut.end)
}
