//! Checks which jobs and proposals a leader's machine asks for.

use std::assert_matches;
use std::time::Duration;

use quire_protocol::archive::{ArchiveHead, ObjectRef};
use quire_protocol::archive_job::{
    ArchiveJob, JobReport, LocalLog, ManifestSummary, OldestObject, UploadRange,
};
use quire_protocol::{Offset, Timestamp};

use super::{PartitionUpload, UploadCause, UploadProgress, UploadView};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3600);
const MS: Duration = Duration::from_millis(1);

/// Starts at time 0, with 10 offsets and 900 bytes both in the archive and on disk.
struct Leader {
    machine: PartitionUpload,
    head: ArchiveHead,
    view: UploadView<'static>,
}

fn head(generation: u64, end: u64) -> ArchiveHead {
    let manifest = Some(ObjectRef { name: generation.to_string().into(), hash: [0; 32] });
    ArchiveHead { generation, manifest, end: Offset(end), bytes: 900, ..ArchiveHead::default() }
}

fn upload(below: u64) -> ArchiveJob {
    ArchiveJob::Upload(UploadRange {
        below: Offset(below),
        span_max: None,
        bytes_max: None,
        is_compacted: false,
    })
}

fn with_oldest() -> ManifestSummary {
    let oldest = OldestObject {
        start: Offset(0),
        end: Offset(2),
        bytes: 100,
        max_timestamp: Timestamp(0),
        max_append_time: Timestamp(0),
    };
    ManifestSummary { oldest: Some(oldest), ..ManifestSummary::default() }
}

impl Leader {
    fn new(summary: ManifestSummary) -> Leader {
        let mut view = UploadView {
            is_continuing: true,
            is_copying: true,
            interval: MINUTE,
            head_index: 7,
            ..UploadView::default()
        };
        view.log = LocalLog {
            stable_end: Offset(10),
            high_watermark: Offset(10),
            bytes: 900,
            ..LocalLog::default()
        };
        view.now.is_trusted = true;
        let mut leader = Leader { machine: PartitionUpload::default(), head: head(5, 10), view };
        leader.run(ArchiveJob::Load, Ok(JobReport { head: None, summary, lacks_objects: false }));
        leader
    }

    fn commit_to(&mut self, end: u64) {
        (self.view.log.stable_end, self.view.log.high_watermark) = (Offset(end), Offset(end));
    }

    fn due(&mut self) -> Option<ArchiveJob> {
        let view = UploadView { head: Some(&self.head), ..self.view };
        self.machine.observe(&view);
        self.machine.next_job(&view)
    }

    fn due_after(&mut self, time: Duration) -> Option<ArchiveJob> {
        self.due();
        self.view.now.time = self.view.now.time + time;
        self.view.now.timestamp.0 += time.as_millis() as i64;
        self.due()
    }

    #[track_caller]
    fn run(&mut self, job: ArchiveJob, result: Result<JobReport, UploadCause>) {
        assert_eq!(self.due(), Some(job));
        self.machine.start(&self.view, &job);
        self.machine.on_job_done(self.view.now.time, &job, result);
    }

    fn upload_to(&mut self, end: u64) {
        self.commit_to(end);
        self.machine.flush(Offset(end));
        self.run(upload(end), Ok(JobReport { head: Some(head(6, end)), ..JobReport::default() }));
    }

    fn proposal(&mut self) -> Option<ArchiveHead> {
        self.due();
        self.machine.take_proposal(self.view.now.time)
    }
}

#[test]
fn quiet_partition_is_uploaded_at_the_interval_and_an_idle_one_never() {
    let mut leader = Leader::new(with_oldest());
    assert_eq!(leader.due_after(600 * MINUTE), None);
    leader.commit_to(11);
    assert_eq!((leader.due_after(MINUTE - MS), leader.due_after(MS)), (None, Some(upload(11))));
    leader.upload_to(11);
    leader.head = leader.proposal().unwrap();
    assert_eq!(leader.due_after(600 * MINUTE), None);
    leader.commit_to(12);
    leader.view.log.ready_bytes = 32 << 20;
    assert_eq!(leader.due(), Some(upload(12)));
}

#[test]
fn new_leader_counts_the_interval_from_the_append_and_waits_for_its_check() {
    let mut leader =
        Leader::new(ManifestSummary { next_append_time: Some(Timestamp(-59_999)), ..with_oldest() });
    leader.commit_to(11);
    assert_eq!((leader.due(), leader.due_after(MS)), (None, Some(upload(11))));
    leader.view.is_continuing = false;
    assert_eq!(leader.due(), None);
    leader.view.must_adopt = true;
    assert_eq!(leader.due(), Some(ArchiveJob::Adopt));
}

#[test]
fn open_transaction_is_named_and_delays_a_flush() {
    let mut leader = Leader::new(with_oldest());
    leader.view.log.high_watermark = Offset(14);
    leader.machine.flush(Offset(14));
    assert_eq!(leader.due_after(MINUTE), None);
    let cause = Some(UploadCause::OpenTransaction(Offset(10)));
    assert_eq!(
        leader.machine.progress(&leader.view),
        UploadProgress { lag: 4, oldest_waiting: Some(Timestamp(0)), cause }
    );
    leader.commit_to(15);
    assert_eq!(leader.due(), Some(upload(15)));
}

#[test]
fn failing_job_backs_off_and_does_not_stop_uploads() {
    let (mut leader, cause) = (Leader::new(with_oldest()), UploadCause::Bucket("away".to_owned()));
    leader.head = leader.head.trimmed(Offset(2));
    for delay_ms in [250, 500, 1000, 2000, 4000, 8000, 15_000, 15_000] {
        leader.due_after(MS);
        leader.run(ArchiveJob::Expire { before: None, keep_bytes: None }, Err(cause.clone()));
        assert_eq!(leader.due_after((delay_ms - 1) * MS), None);
    }
    assert_eq!(leader.machine.progress(&leader.view).cause, Some(cause));
    leader.upload_to(11);
}

#[test]
fn damage_that_a_job_meets_starts_a_check_of_all_objects() {
    let mut leader = Leader::new(with_oldest());
    leader.head = leader.head.trimmed(Offset(2));
    leader.due_after(MS);
    leader.run(
        ArchiveJob::Expire { before: None, keep_bytes: None },
        Err(UploadCause::Damaged("a page".to_owned())),
    );
    assert_matches!(leader.due_after(MS), Some(ArchiveJob::Check { below: None, .. }));
}

#[test]
fn proposal_is_repeated_after_an_error_and_given_up_if_ignored() {
    let mut leader = Leader::new(with_oldest());
    leader.upload_to(20);
    assert_eq!((leader.proposal(), leader.proposal()), (Some(head(6, 20)), None));
    leader.machine.on_proposed(leader.view.now.time, Err("no quorum".to_owned()));
    assert_eq!(
        (leader.proposal(), leader.due_after(MINUTE), leader.proposal()),
        (None, None, Some(head(6, 20)))
    );
    leader.machine.on_proposed(leader.view.now.time, Ok(()));
    assert_eq!((leader.due_after(MINUTE), leader.due_after(MINUTE)), (None, Some(upload(20))));
}

#[test]
fn trim_that_overtakes_an_upload_is_applied_to_its_head() {
    for to in [3, 15, 25] {
        let mut leader = Leader::new(with_oldest());
        leader.upload_to(20);
        leader.proposal();
        leader.head = leader.head.trimmed(Offset(to));
        let ArchiveHead { generation, manifest, start, end, .. } = leader.proposal().unwrap();
        assert_eq!((generation, manifest, start.0, end.0), (7, head(6, 20).manifest, to, to.max(20)));
    }
}

#[test]
fn retention_counts_offsets_once_and_continues_without_copying() {
    let mut leader = Leader::new(with_oldest());
    (leader.view.retention_bytes, leader.view.log.unarchived_bytes, leader.view.is_copying) =
        (Some(1000), 199, false);
    leader.commit_to(12);
    leader.machine.flush(Offset(12));
    assert_eq!(leader.due_after(2 * MINUTE), None);
    leader.view.log.unarchived_bytes = 200;
    assert_eq!(leader.due(), Some(ArchiveJob::Expire { before: None, keep_bytes: Some(1000) }));
    (leader.view.retention_bytes, leader.view.retention) = (None, Some(MINUTE));
    assert_eq!(leader.due(), Some(ArchiveJob::Expire { before: Some(Timestamp(60_000)), keep_bytes: None }));
    leader.view.now.is_trusted = false;
    assert_eq!(leader.due(), None);
}

#[test]
fn sweep_waits_for_the_grace_period_and_the_catalog_and_then_runs_weekly() {
    let generations = vec![(3, Timestamp(-60_000)), (5, Timestamp(60_000))];
    let mut leader = Leader::new(ManifestSummary { generations, ..with_oldest() });
    let sweep = |generation| ArchiveJob::Sweep { generation: Some(generation) };
    assert_eq!(leader.due_after(DAY - MINUTE), None);
    // The catalog has the first head, though not the current one.
    (leader.head, leader.view.head_index, leader.view.catalog_index) = (leader.head.trimmed(Offset(1)), 9, 7);
    leader.run(sweep(3), Ok(JobReport::default()));
    assert_eq!((leader.due_after(2 * MINUTE - MS), leader.due_after(MS)), (None, Some(sweep(5))));
    leader.run(sweep(5), Ok(JobReport::default()));
    assert_eq!((leader.due_after(7 * DAY - MS), leader.due_after(MS)), (None, Some(sweep(5))));
}

#[test]
fn replacement_needs_a_cut_and_half_the_size_or_removed_tombstones() {
    for (bytes, removed_to, cut, minutes, is_due) in [
        (449, 0, 8, 0, true),
        (450, 0, 8, 9, false),
        (449, 0, 7, 9, false),
        (900, 4, 8, 4, false),
        (900, 4, 8, 5, true),
    ] {
        let mut leader = Leader::new(with_oldest());
        leader.view.log =
            LocalLog { bytes, compacted_to: Offset(8), removed_to: Offset(removed_to), ..leader.view.log };
        (leader.view.stored_cut, leader.view.delete_retention) = (Some(Offset(cut)), 5 * MINUTE);
        assert_eq!(
            matches!(leader.due_after(minutes * MINUTE), Some(ArchiveJob::Replace { .. })),
            is_due,
            "{bytes} {cut} {minutes}"
        );
    }
}

#[test]
fn catalog_of_a_trim_does_not_release_the_upload_that_it_overtook() {
    let summary =
        |generation| ManifestSummary { generations: vec![(generation, Timestamp(0))], ..with_oldest() };
    let mut leader = Leader::new(summary(5));
    leader.commit_to(20);
    leader.machine.flush(Offset(20));
    leader.run(
        upload(20),
        Ok(JobReport { head: Some(head(6, 20)), summary: summary(6), lacks_objects: false }),
    );
    (leader.head, leader.view.head_index, leader.view.catalog_index) = (leader.head.trimmed(Offset(1)), 8, 8);
    (leader.head, leader.view.head_index) = (leader.proposal().unwrap(), 9);
    assert_eq!(leader.due_after(DAY), Some(ArchiveJob::Sweep { generation: None }));
    leader.view.catalog_index = 9;
    assert_eq!(leader.due(), Some(ArchiveJob::Sweep { generation: Some(6) }));
}

#[test]
fn adoption_of_the_same_manifest_is_proposed_once() {
    let mut leader = Leader::new(with_oldest());
    leader.view.must_adopt = true;
    let head = Some(ArchiveHead { generation: 9, ..leader.head.clone() });
    leader.run(ArchiveJob::Adopt, Ok(JobReport { head, ..JobReport::default() }));
    (leader.head, leader.view.must_adopt) = (leader.proposal().unwrap(), false);
    assert_eq!(leader.proposal(), None);
}

#[test]
fn delay_of_a_failing_replacement_keeps_doubling() {
    let mut leader = Leader::new(with_oldest());
    leader.view.log = LocalLog { bytes: 100, compacted_to: Offset(8), ..leader.view.log };
    leader.view.stored_cut = Some(Offset(8));
    for attempt in 0..16 {
        let job = leader.due_after(MS).unwrap();
        leader.run(job, Err(UploadCause::Bucket("a put failed".to_owned())));
        assert_eq!(leader.due_after(((250_u32 << attempt) - 1) * MS), None);
    }
}
