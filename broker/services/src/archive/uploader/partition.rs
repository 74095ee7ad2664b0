//! Connects one partition's machine to its log and the bucket.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use quire_archive::jobs::{self, JobContext, JobError, JobOutput};
use quire_base::budget::Account;
use quire_base::offload::offload;
use quire_base::random::random;
use quire_engine::archive::{PartitionUpload, UploadCause, UploadClock, UploadView};
use quire_engine::controller::{Image, Request};
use quire_host::clock::{Clock, Now};
use quire_host::metadata_log::Metadata;
use quire_protocol::archive::ArchiveHead;
use quire_protocol::archive_job::{ArchiveJob, JobReport, LocalLog, UploadLimits};
use quire_protocol::{LeaderEpoch, Offset, TopicPartition};
use quire_shard::{PartitionHandle, PartitionState};
use tokio::task::AbortHandle;

use super::Leadership;
use crate::archive::Archive;

pub(super) struct LedPartition {
    pub(super) leadership: Leadership,
    pub(super) handle: PartitionHandle,
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) upload: PartitionUpload,
    pub(super) is_queued: bool,
    jobs: Vec<AbortHandle>,
}

impl LedPartition {
    pub(super) fn new(
        leadership: Leadership,
        handle: PartitionHandle,
        leader_epoch: LeaderEpoch,
        limits: UploadLimits,
    ) -> LedPartition {
        let upload = PartitionUpload::new(limits);
        LedPartition { leadership, handle, leader_epoch, upload, is_queued: false, jobs: Vec::new() }
    }

    pub(super) fn is_led(&self, image: &Image) -> bool {
        let id = self.handle.id();
        *self.handle.state() != PartitionState::Closed
            && image.partition(id).is_some_and(|partition| partition.leader_epoch == self.leader_epoch)
            && image.topic(id.topic).is_some_and(|topic| image.is_archived(topic))
    }

    /// Updates the machine, and returns the view for its decisions.
    pub(super) fn observe<'a>(&mut self, image: &'a Image, now: Now) -> Option<(UploadView<'a>, LocalLog)> {
        let id = self.handle.id();
        let handle = &self.handle;
        let head = image.archive_head(id);
        // The shard may not have this head yet.
        let is_continuing = handle.is_continuing_archive()
            && head.is_none_or(|head| {
                handle.reader().end_offset() >= head.end && !handle.contradicts_archive(head)
            });
        let log = jobs::observe_log(handle.reader(), head.map_or(Offset::ZERO, |head| head.end));
        let now = UploadClock { time: now.time, timestamp: now.timestamp, is_trusted: now.is_trusted };
        let view = UploadView::new(image, id, log, is_continuing, now).filter(|_| self.is_led(image))?;
        self.upload.observe(&view);
        Some((view, log))
    }

    pub(super) fn enqueue(&mut self, queue: &mut VecDeque<TopicPartition>) {
        if !std::mem::replace(&mut self.is_queued, true) {
            queue.push_back(self.handle.id());
        }
    }

    pub(super) fn run(
        &self,
        job: ArchiveJob,
        archive: &Arc<Archive>,
        image: &Image,
        threads: &Account,
    ) -> impl Future<Output = Result<Box<JobReport>, UploadCause>> + Send + use<> {
        let archive = archive.clone();
        let threads = threads.clone();
        let handle = self.handle.clone();
        let leader_epoch = self.leader_epoch;
        let head = image.archive_head(handle.id()).cloned().unwrap_or_default();
        async move {
            if let (ArchiveJob::Sweep { .. }, Ok(bucket)) = (job, &archive.watched)
                && !bucket.may_delete().await.map_err(|error| UploadCause::Bucket(error.message))?
            {
                return Err(UploadCause::DeletionPaused);
            }
            if let ArchiveJob::Check { below: Some(below), .. } = job
                && !announce_local_start(&archive, handle.id(), below).await
            {
                return Err(UploadCause::DeletionPaused);
            }

            let context = JobContext {
                bucket: &**archive.bucket().map_err(|error| UploadCause::Bucket(error.message.into()))?,
                cluster: &archive.cluster_id,
                partition: handle.id(),
                leader_epoch,
                head: &head,
                log: handle.reader(),
                contradicts: &|head: &ArchiveHead| handle.contradicts_archive(head),
                limits: archive.upload_limits,
                now: archive.clock.now().timestamp,
                random: u64::from_le_bytes(random()),
            };
            match offload(Some(&threads), pin!(jobs::run(job, &context))).await {
                Ok(JobOutput { report, manifest }) => {
                    if let (Some(stored), Some(manifest)) =
                        (&report.head.as_ref().unwrap_or(&head).manifest, manifest)
                    {
                        archive.reader.remember_manifest(head.manifest.as_ref(), stored, &manifest);
                    }
                    Ok(Box::new(report))
                }
                Err(error) => {
                    let cause = error.to_cause();
                    if let JobError::Read(error) = error {
                        // The shard repairs the damage, or gives up the leadership.
                        handle.read_failed(error).await;
                    }
                    Err(cause)
                }
            }
        }
    }

    /// Cancels the job when the leadership ends.
    pub(super) fn track(&mut self, job: AbortHandle) {
        self.jobs.retain(|job| !job.is_finished());
        self.jobs.push(job);
    }
}

impl Drop for LedPartition {
    fn drop(&mut self) {
        self.jobs.iter().for_each(AbortHandle::abort);
    }
}

/// Returns whether the controller lets the records below `start` leave the disks. The check of their objects then permits the deletion.
async fn announce_local_start(archive: &Archive, partition: TopicPartition, start: Offset) -> bool {
    let metadata = &archive.cluster.metadata;
    if !metadata.image().may_leave_disks(partition, start) {
        let _ = metadata.propose(Request::AnnounceLocalStart { partition, start }).await;
    }
    metadata.image().may_leave_disks(partition, start)
}

/// Returns the bytes of frames that a job holds at once.
pub(super) fn memory_for(job: &ArchiveJob, log: &LocalLog) -> usize {
    let limits = UploadLimits::default();
    let bytes = match job {
        ArchiveJob::Upload(_) => log.ready_bytes,
        ArchiveJob::Replace { .. } => log.bytes,
        _ => 0,
    };
    bytes.min(limits.object_bytes * limits.objects_at_once as u64) as usize
}
