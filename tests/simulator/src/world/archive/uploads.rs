//! The brokers' tasks that run the jobs of their led partitions, and download frames for their shards.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use quire_archive::jobs::{self, JobContext, JobError, JobOutput};
use quire_engine::archive::{PartitionUpload, UploadCause, UploadClock, UploadView};
use quire_engine::controller::archive::HeadProposal;
use quire_engine::controller::{Image, Request};
use quire_protocol::archive::ArchiveHead;
use quire_protocol::archive_job::{ArchiveJob, UploadLimits};
use quire_protocol::{BrokerId, LeaderEpoch, TopicPartition};
use quire_shard::{Event, PartitionHandle, PartitionState, RefillRequest, fetch_refill};
use quire_storage::ReadError;

use super::bucket::poll_once;
use super::{Process, World};
use crate::broker::{CallPurpose, CallResult, Effect};
use crate::invariants::Violation;

/// Small and short, so that a run has pages, and removes objects under its faults.
fn upload_limits() -> UploadLimits {
    UploadLimits {
        object_bytes: 8 * 1024,
        block_bytes: 1024,
        objects_at_once: 3,
        page_entries: 6,
        grace: Duration::from_millis(600),
        interval_min: Duration::ZERO,
        orphan_interval: Duration::from_secs(1),
        retry_delay_min: Duration::from_millis(20),
        retry_delay_max: Duration::from_millis(400),
    }
}

pub(super) struct LedPartition {
    handle: PartitionHandle,
    leader_epoch: LeaderEpoch,
    pub(super) upload: PartitionUpload,
    jobs: Vec<(ArchiveJob, LocalBoxFuture<'static, Result<JobOutput, JobError>>)>,
    pub(super) cause: Option<UploadCause>,
}

pub(super) struct Refill {
    pub(super) process: Process,
    download: LocalBoxFuture<'static, Event>,
}

impl World {
    pub(super) fn run_uploads(&mut self) -> Result<(), Violation> {
        let partitions = self.archived_partitions();
        for broker in Vec::from_iter(self.brokers.keys().copied()) {
            let Some(running) = self.running_broker(broker).filter(|it| !it.is_paused) else { continue };
            let (process, image) = (self.process_id(broker), Arc::clone(running.image()));
            for id in partitions.iter().copied() {
                let led = self.archive.leaders.remove(&(process, id));
                let Some(known) = image.partition(id).filter(|it| it.leader == Some(broker)) else {
                    continue;
                };
                let leader_epoch = known.leader_epoch;
                let led = led.filter(|it| {
                    it.leader_epoch == leader_epoch && *it.handle.state() != PartitionState::Closed
                });
                let led = led.or_else(|| {
                    let handle =
                        self.partition_handle(broker, id).filter(|it| it.leader_epoch() == leader_epoch)?;
                    let upload = PartitionUpload::new(upload_limits());
                    Some(LedPartition { handle, leader_epoch, upload, jobs: Vec::new(), cause: None })
                });
                let Some(mut led) = led else { continue };
                self.start_archive_job(broker, &image, &mut led);
                self.poll_archive_jobs(broker, &mut led)?;
                self.propose_head(broker, &mut led)?;
                self.archive.leaders.insert((process, id), led);
            }
        }
        Ok(())
    }

    pub(in super::super) fn on_head_proposed(
        &mut self,
        key: (Process, TopicPartition),
        epoch: LeaderEpoch,
        answer: &CallResult,
    ) {
        if let Some(led) = self.archive.leaders.get_mut(&key).filter(|led| led.leader_epoch == epoch) {
            let result =
                if matches!(answer, CallResult::Applied(_)) { Ok(()) } else { Err(format!("{answer:?}")) };
            led.upload.on_proposed(self.schedule.now(), result);
        }
    }

    pub(in super::super) fn start_refill(&mut self, process: Process, request: RefillRequest) {
        self.log(format_args!("broker {}: downloads {request:?}", process.0));
        self.coverage.refills += 1;
        let bucket = Arc::clone(&self.archive.bucket);
        let download = Box::pin(async move {
            let data = fetch_refill(&*bucket, &request).await;
            Event::Refilled(request, data.ok())
        });
        self.archive.refills.push(Refill { process, download });
    }

    pub(super) fn run_refills(&mut self) -> Result<(), Violation> {
        for mut refill in std::mem::take(&mut self.archive.refills) {
            match poll_once(refill.download.as_mut()) {
                Some(event) => self.send_to_shard(refill.process.0, event)?,
                None => self.archive.refills.push(refill),
            }
        }
        Ok(())
    }

    pub(in crate::world) fn send_to_shard(
        &mut self,
        broker: BrokerId,
        event: Event,
    ) -> Result<(), Violation> {
        self.with_broker(broker, |running, effects| {
            running.events.push(event);
            effects.push(Effect::Round);
        })
    }

    fn start_archive_job(&mut self, broker: BrokerId, image: &Image, led: &mut LedPartition) {
        let (handle, leader_epoch, now) = (led.handle.clone(), led.leader_epoch, self.read_clocks(broker));
        let head = image.archive_head(handle.id()).cloned().unwrap_or_default();
        let is_continuing = handle.is_continuing_archive()
            && handle.reader().end_offset() >= head.end
            && !handle.contradicts_archive(&head);
        let log = jobs::observe_log(handle.reader(), head.end);
        let clock = UploadClock { time: now.time, timestamp: now.timestamp, is_trusted: now.is_trusted };
        let Some(view) = UploadView::new(image, handle.id(), log, is_continuing, clock) else { return };
        led.upload.observe(&view);
        led.cause = led.upload.progress(&view).cause;
        let Some(job) = led.upload.next_job(&view) else { return };
        led.upload.start(&view, &job);
        let (bucket, cluster, random) =
            (Arc::clone(&self.archive.bucket), self.cluster_id(), self.archive.rng.below(u64::MAX));
        let running = Box::pin(async move {
            let context = JobContext {
                bucket: &*bucket,
                cluster: &cluster,
                partition: handle.id(),
                leader_epoch,
                head: &head,
                log: handle.reader(),
                contradicts: &|head: &ArchiveHead| handle.contradicts_archive(head),
                limits: upload_limits(),
                now: now.timestamp,
                random,
            };
            jobs::run(job, &context).await
        });
        led.jobs.push((job, running));
    }

    fn poll_archive_jobs(&mut self, broker: BrokerId, led: &mut LedPartition) -> Result<(), Violation> {
        let partition = led.handle.id();
        for (job, mut running) in std::mem::take(&mut led.jobs) {
            let Some(result) = poll_once(running.as_mut()) else {
                led.jobs.push((job, running));
                continue;
            };
            let report = result.as_ref().map(|output| output.report.clone()).map_err(JobError::to_cause);
            let offsets = report.as_ref().map(|it| it.head.as_ref().map(|head| head.start..head.end));
            self.log(format_args!("broker {broker}: {job:?} of {partition} ends with {offsets:?}"));
            led.upload.on_job_done(self.schedule.now(), &job, report);
            if let Err(JobError::Read(error @ ReadError::Corrupt { .. })) = result {
                self.send_to_shard(broker, Event::ReadFailed { partition, error })?;
            }
        }
        Ok(())
    }

    fn propose_head(&mut self, broker: BrokerId, led: &mut LedPartition) -> Result<(), Violation> {
        let (partition, leader_epoch, now) = (led.handle.id(), led.leader_epoch, self.schedule.now());
        let purpose = CallPurpose::ArchiveHead(partition, leader_epoch);
        self.with_broker(broker, |running, effects| {
            if !running.in_flight.contains(&purpose)
                && let Some(head) = led.upload.take_proposal(now)
            {
                let proposal = HeadProposal { partition, leader_epoch, head, is_adopted: false };
                running.call_controller(purpose, Request::CommitArchiveHeads(vec![proposal]), effects);
            }
        })
    }
}
