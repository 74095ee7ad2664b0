//! A backup of a running broker copies each file of a log at another moment. The frames alone decide what a committed reader gets from it.

use std::io::IoSlice;
use std::sync::Arc;

use proptest::prelude::*;
use proptest::sample::Index;
use quire_storage::disk::{Disk, OpenMode};

use super::*;
use crate::harness::{proptest_cases, read_all, split_frames, test_partition};

/// So many records make a batch longer than the part of a segment that every open reads.
const LONG_BATCH: [(u8, bool); 300] = [(0, true); 300];

type Files = BTreeMap<String, Vec<u8>>;

/// A log, and its state after each step.
struct History {
    log: Changelog,
    moments: Vec<Moment>,
}

struct Moment {
    files: Files,
    end: Offset,
    stable: Offset,
    table: Table,
}

#[derive(Debug, Clone)]
enum Step {
    Write(Option<u64>, Vec<(u8, bool)>),
    End(u64, TransactionOutcome),
    Checkpoint,
    Roll,
    Compact,
    Trim(Index),
    Close,
    Tick(i64),
}

/// The moments at which the files are copied.
#[derive(Debug, Clone)]
struct Backup {
    from: Index,
    length: usize,
    /// Whether the segments are from one moment, and the manifest lists them. The other files are then from any moment.
    has_whole_log: bool,
    /// For each file in turn: its moment, and whether it is left out.
    files: Vec<(Index, bool)>,
}

fn long_segments() -> LogOptions {
    LogOptions { segment_bytes: 16_384, ..options() }
}

fn read_files(disk: &SimDisk) -> Files {
    let read = |name: String| {
        let file = disk.open(&Path::new(DIR).join(&name), OpenMode::Read).expect("it is listed");
        let mut bytes = vec![0; file.len().expect("it is intact") as usize];
        file.read_exact_at(0, &mut bytes).expect("it is intact");
        (name, bytes)
    };
    disk.list(Path::new(DIR)).expect("it exists").into_iter().map(read).collect()
}

/// Opens a log from these files, and commits all its frames. Returns `None` if the log reports damage.
fn restore(files: &Files) -> Option<Replica> {
    let disk = SimDisk::new(2);
    disk.create_dir_all(Path::new(DIR)).expect("there is room");
    for (name, bytes) in files {
        let file = disk.open(&Path::new(DIR).join(name), OpenMode::CreateNew).expect("it is new");
        file.write_at(0, &[IoSlice::new(bytes)]).expect("there is room");
    }
    let opened =
        Log::open_existing(Arc::new(disk.clone()), Path::new(DIR), test_partition(), long_segments());
    let log = opened.ok().map(|(log, _)| log).filter(|log| !log.is_corrupt())?;
    read_all(&log.reader(), log.start_offset(), log.end_offset()).ok()?;
    let mut replica = Replica { disk, log };
    replica.commit();
    replica.log.run_jobs(SYNC);
    Some(replica)
}

fn segment_names(files: &Files) -> Vec<&String> {
    files.keys().filter(|name| name.ends_with(".log")).collect()
}

impl History {
    fn new() -> History {
        let mut history = History { log: Changelog::new(), moments: Vec::new() };
        history.log.leader.log.set_options(long_segments());
        history.record_moment();
        history
    }

    fn run(&mut self, step: &Step) {
        let now = self.log.now;
        let Replica { disk, log } = &mut self.log.leader;
        match *step {
            Step::Write(producer, ref records) => self.log.write(producer, records),
            Step::End(producer, outcome) => self.log.end(producer, outcome),
            Step::Checkpoint => log.request_checkpoint(),
            Step::Roll => self.log.leader.roll(now),
            Step::Compact => {
                log.allow_tombstone_removal(log.end_offset());
                log.allow_marker_removal(log.compaction_to_report());
                self.log.leader.compact(now);
            }
            Step::Trim(ref to) => log.delete_before(to.get(&self.moments).end.max(log.start_offset())),
            Step::Close => {
                let closing = std::mem::replace(log, Replica::new().log);
                closing.close().expect("there is room");
                *log = open(disk, &long_segments()).expect("nothing is damaged").0;
                self.record_moment();
            }
            Step::Tick(ms) => self.log.now.0 += ms,
        }
        self.log.leader.log.run_jobs(SYNC);
        self.record_moment();
    }

    fn record_moment(&mut self) {
        self.moments.push(Moment {
            files: read_files(&self.log.leader.disk),
            end: self.log.leader.log.end_offset(),
            stable: self.log.last_stable_offset(),
            table: self.log.committed_table(),
        });
    }

    fn check_backup(&self, backup: &Backup) -> Result<(), TestCaseError> {
        let from = backup.from.index(self.moments.len());
        let (all, first) = (0..self.moments.len(), &self.moments[from]);
        let window = from..all.end.min(from + backup.length);
        // The manifests since the last change of the segments differ only in their versions and log starts.
        let same = self.moments[..from].iter().rev();
        let same = same.take_while(|it| segment_names(&it.files) == segment_names(&first.files)).count();
        let names: BTreeSet<_> = self.moments.iter().flat_map(|it| it.files.keys()).collect();
        let (mut files, mut copied_at, mut may_be_damaged) =
            (Files::new(), Vec::new(), !backup.has_whole_log);
        for (name, (pick, is_left_out)) in names.into_iter().zip(backup.files.iter().cycle()) {
            let is_segment = name.ends_with(".log") || name.starts_with("unwritten");
            let moments = match backup.has_whole_log {
                true if is_segment => from..from + 1,
                true if name == "manifest" => from - same..from + 1,
                _ if *is_left_out && !is_segment && name != "manifest" => continue,
                true => all.clone(),
                false => window.clone(),
            };
            let at = moments.start + pick.index(moments.len());
            let Some(bytes) = self.moments[at].files.get(name) else { continue };
            // These files prove that the log had frames which the copy lacks, as after damage, or that it had a manifest.
            let is_proof = ["checkpoint", "clean"].contains(&name.as_str()) || first.end == Offset::ZERO;
            may_be_damaged |= is_proof && self.moments[at].end > first.end;
            files.insert(name.clone(), bytes.clone());
            copied_at.push((name, at));
        }
        let Some(mut replica) = restore(&files) else {
            prop_assert!(may_be_damaged, "the copy is damaged: {copied_at:?}");
            return Ok(());
        };
        let end = replica.log.end_offset();
        prop_assert!(end >= first.end, "the copy ends at {end}, before {}: {copied_at:?}", first.end);
        for _ in 0..2 {
            let checked = self.check_committed_reads(&replica);
            checked.map_err(|error| TestCaseError::fail(format!("{error} in {copied_at:?}")))?;
            replica.restart();
            replica.commit();
            replica.log.run_jobs(SYNC);
            prop_assert_eq!(replica.log.end_offset(), end);
        }
        Ok(())
    }

    /// Compares a consumer and the lookups by key with the moment at which the original had the same end.
    fn check_committed_reads(&self, replica: &Replica) -> Result<(), TestCaseError> {
        let (reader, start, end) =
            (replica.log.reader(), replica.log.start_offset(), replica.log.end_offset());
        let Moment { stable, table, .. } =
            self.moments.iter().find(|it| it.end == end).expect("it is a prefix");
        let mut consumer = Consumer { position: start, ..Consumer::default() };
        consumer.read_to_end(replica);
        self.log.check_only_committed(&consumer.seen);
        if replica.log.compaction_to_report() > *stable {
            // A trim or a compaction has passed a transaction whose marker the copy lacks.
            // It may have no record left, and then is not open.
            return Ok(());
        }
        prop_assert_eq!(reader.last_stable_offset(), *stable);
        let frames = split_frames(&read_all(&reader, start, end).expect("it was read before"));
        let stored = frames.iter().flat_map(|frame| frame.records()).map(|(offset, _)| offset);
        let is_committed =
            |at: &Offset| self.log.records.get(at).is_some_and(|it| it.outcome == Some(Commit));
        let committed: Vec<_> = stored.filter(|at| at < stable && is_committed(at)).collect();
        prop_assert_eq!(&consumer.seen, &committed);
        let kept = |table: &Table| Table::from_iter(table.clone().into_iter().filter(|(_, at)| *at >= start));
        prop_assert_eq!(kept(&consumer.table), kept(table));
        for key in 0..KEYS {
            let last = reader.last_record_of_key(&key_bytes(key), *stable).expect("it is indexed");
            let expected = committed.iter().rfind(|at| self.log.records[*at].key == key);
            prop_assert_eq!(last.map(|record| record.offset), expected.copied(), "key {}", key);
        }
        Ok(())
    }
}

/// A log has no transactions at first.
fn any_steps() -> impl Strategy<Value = Vec<Step>> {
    let steps = |transactions: u32, count| {
        let records = || prop::collection::vec((0..KEYS, prop::bool::weighted(0.8)), 1..4);
        let outcome = prop_oneof![Just(Commit), Just(Abort)];
        let step = prop_oneof![
            4 => records().prop_map(|records| Step::Write(None, records)),
            1 => Just(Step::Write(None, LONG_BATCH.to_vec())),
            transactions => (0u64..2, records()).prop_map(|(id, records)| Step::Write(Some(id), records)),
            transactions => (0u64..2, outcome).prop_map(|(id, outcome)| Step::End(id, outcome)),
            4 => Just(Step::Checkpoint),
            2 => Just(Step::Close),
            4 => prop_oneof![
                1 => Just(Step::Roll),
                3 => Just(Step::Compact),
                1 => any::<Index>().prop_map(Step::Trim),
                2 => prop_oneof![Just(2000), Just(DAY_MS)].prop_map(Step::Tick),
            ],
        ];
        prop::collection::vec(step, count)
    };
    (steps(0, 0..8), steps(12, 4..60)).prop_map(|(plain, mixed)| [plain, mixed].concat())
}

fn any_backup() -> impl Strategy<Value = Backup> {
    let files = prop::collection::vec((any::<Index>(), prop::bool::weighted(0.2)), 13);
    (any::<Index>(), 2usize..20, any::<bool>(), files)
        .prop_map(|(from, length, has_whole_log, files)| Backup { from, length, has_whole_log, files })
}

proptest! {
    #![proptest_config(proptest_cases(200))]

    #[test]
    fn files_from_any_moments_give_the_committed_records_or_report_damage(
        steps in any_steps(),
        backups in prop::collection::vec(any_backup(), 1..24),
    ) {
        let mut history = History::new();
        steps.iter().for_each(|step| history.run(step));
        for backup in &backups {
            history.check_backup(backup)?;
        }
    }
}

/// The copy had the manifest from before the first transaction, and no snapshot of transactions. It served the aborted record.
#[test]
fn a_manifest_from_before_the_first_transaction_hides_no_abort() {
    for (plain, last) in [1, LONG_BATCH.len()].into_iter().flat_map(|plain| {
        [Step::Tick(1), Step::Checkpoint, Step::Close].map(|last| (&LONG_BATCH[..plain], last))
    }) {
        let mut history = History::new();
        history.run(&Step::Write(None, plain.to_vec()));
        let before = read_files(&history.log.leader.disk);
        for outcome in [Abort, Commit] {
            history.run(&Step::Write(Some(1), vec![(1, true)]));
            history.run(&Step::End(1, outcome));
        }
        history.run(&last);
        let mut files = history.moments[history.moments.len() - 2].files.clone();
        files.extend(read_files(&history.log.leader.disk));
        files.insert("manifest".to_owned(), before["manifest"].clone());
        files.remove("transactions").expect("the log has transactions");
        let replica = restore(&files).expect("nothing is damaged");
        history.check_committed_reads(&replica).expect("the reads are right");
        // After a long batch the transactions begin a new segment, which this manifest does not list.
        let end = if plain.len() == 1 { 5 } else { plain.len() as u64 };
        assert_eq!(replica.log.end_offset(), Offset(end));
    }
}

/// Release 0.1.2 wrote the first transactional frame anywhere. A later checkpoint hides it from the scan, so the manual's restore creates
/// an empty snapshot.
#[test]
fn the_first_transaction_of_an_earlier_release_is_found_deep_in_its_segment() {
    let (plain, transactional) =
        (Step::Write(None, LONG_BATCH.to_vec()), Step::Write(Some(1), vec![(1, true)]));
    let (mut history, mut twin) = (History::new(), History::new());
    history.run(&plain);
    let manifest = read_files(&history.log.leader.disk)["manifest"].clone();
    // A restart between the new manifest and the frame gives the same layout.
    twin.run(&plain);
    twin.run(&transactional);
    let frame = twin.log.leader.log.reader().frames_since(Offset::ZERO).last().expect("it has two");
    let (log, frame) = (&mut history.log.leader.log, frame.expect("it is intact").1);
    log.append_frames(vec![frame]).expect_err("it waits for the manifest");
    for step in [Step::Tick(1), Step::Close, transactional, Step::End(1, Abort), Step::Checkpoint] {
        history.run(&step);
    }
    let mut files = read_files(&history.log.leader.disk);
    assert_eq!(segment_names(&files).len(), 1);
    files.insert("manifest".to_owned(), manifest);
    files.insert("transactions".to_owned(), Vec::new());
    history
        .check_committed_reads(&restore(&files).expect("nothing is damaged"))
        .expect("the reads are right");
}

/// A follower appends many frames at once, so the first transactional one can lie deep inside a segment that was empty.
#[test]
fn a_long_append_with_the_first_transaction_replaces_an_empty_segment() {
    let mut history = History::new();
    for step in
        [Step::Write(None, LONG_BATCH.to_vec()), Step::Write(Some(1), vec![(1, true)]), Step::End(1, Abort)]
    {
        history.run(&step);
    }
    let frames = history.log.leader.log.reader().frames_since(Offset::ZERO);
    let mut frames: Vec<_> = frames.map(|frame| frame.expect("it is intact").1).collect();
    let (mut follower, mut manifests) = (Replica::new(), Vec::new());
    while let Err(error) = follower.log.append_frames(frames) {
        frames = error.frames;
        follower.log.run_jobs(NO_SYNC);
        manifests.push(read_files(&follower.disk)["manifest"].clone());
    }
    follower.commit();
    follower.log.request_checkpoint();
    follower.log.run_jobs(SYNC);
    history.check_committed_reads(&follower).expect("the reads are right");
    let mut files = read_files(&follower.disk);
    assert_eq!(segment_names(&files).len(), 1);
    files.remove("transactions").expect("the log has transactions");
    let restored = manifests.into_iter().filter_map(|manifest| {
        files.insert("manifest".to_owned(), manifest);
        restore(&files)
    });
    let checked =
        restored.map(|replica| history.check_committed_reads(&replica).expect("the reads are right"));
    assert!(checked.count() > 0);
}

/// The snapshot had an open transaction whose marker compaction removed later. Committed readers waited for it forever.
#[test]
fn a_snapshot_from_before_a_compaction_is_rebuilt() {
    let mut history = History::new();
    history.run(&Step::Write(Some(1), vec![(1, true)]));
    history.run(&Step::Checkpoint);
    let snapshot = read_files(&history.log.leader.disk)["transactions"].clone();
    let later = [Step::End(1, Abort), Step::Write(None, vec![(2, true)])];
    let compactions = [(); 3].map(|()| [Step::Tick(DAY_MS), Step::Checkpoint, Step::Compact]).concat();
    later.iter().chain(&compactions).for_each(|step| history.run(step));
    assert_eq!(history.log.leader.marker_offsets(), [0_u64; 0]);
    let mut files = read_files(&history.log.leader.disk);
    files.insert("transactions".to_owned(), snapshot);
    history
        .check_committed_reads(&restore(&files).expect("nothing is damaged"))
        .expect("the reads are right");
}

/// The copy had the segment and the clean marker of a close, and the manifest of a later trim. It opened with its end before its start.
#[test]
fn a_clean_marker_from_before_the_log_start_is_ignored() {
    for producer in [None, Some(1)] {
        let mut history = History::new();
        let write = Step::Write(None, vec![(1, true)]);
        history.run(&Step::Write(producer, vec![(1, true)]));
        history.run(&Step::End(1, Commit));
        history.run(&Step::Close);
        let mut files = read_files(&history.log.leader.disk);
        assert!(files.contains_key("clean"));

        history.run(&write);
        let start = history.log.leader.log.end_offset();
        history.run(&write);
        history.log.leader.log.delete_before(start);
        history.run(&Step::Checkpoint);
        files.insert("manifest".to_owned(), read_files(&history.log.leader.disk)["manifest"].clone());

        let replica = restore(&files).expect("nothing is damaged");
        assert_eq!((replica.log.start_offset(), replica.log.end_offset()), (start, start));
        history.check_committed_reads(&replica).expect("the reads are right");
    }
}
