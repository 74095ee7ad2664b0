//! Runs the scheduler against a model of the log, the workers and the group, with random events.

use std::assert_matches;
use std::collections::BTreeSet;

use quire_protocol::Offset;
use quire_protocol::rng::SplitMix64;

use super::super::unfinished::record_bytes;
use super::*;
use crate::fixtures::test_record;

const MILLISECOND: Duration = Duration::from_millis(1);
const HOUR: Duration = Duration::from_secs(3600);

fn limits(workers: usize, records: usize) -> Limits {
    let backoff = Backoff { first: 10 * MILLISECOND, longest: 40 * MILLISECOND };
    Limits { workers, records, bytes: 1 << 20, attempts: 3, backoff, drain_timeout: HOUR }
}

fn keyed_record(partition: usize, offset: u64, key: Option<u64>) -> ConsumedRecord {
    ConsumedRecord { key: key.map(|key| key.to_string().into()), ..test_record(partition as u32, offset) }
}

fn position_after(record: &ConsumedRecord) -> ReadPosition {
    Offset(record.offset.0 + 1).into()
}

/// One partition as its group sees it.
#[derive(Default)]
struct ModelPartition {
    log: Vec<ConsumedRecord>,
    /// The index of the next record to read.
    read: usize,
    assignment: Option<AssignmentId>,
    is_draining: bool,
    is_cancelled: bool,
    finished: BTreeSet<Offset>,
    /// The number of failed attempts under the current assignment, and the earliest time of the next.
    failures: BTreeMap<Offset, (u32, Instant)>,
}

impl ModelPartition {
    fn in_hand(&self) -> impl Iterator<Item = &ConsumedRecord> {
        self.log[..self.read].iter().filter(|record| !self.finished.contains(&record.offset))
    }
}

struct Model {
    scheduler: Scheduler,
    limits: Limits,
    rng: SplitMix64,
    now: Instant,
    partitions: Vec<ModelPartition>,
    jobs: Vec<Job>,
    dead_letters: Vec<DeadRecord>,
    /// Without faults, every drain must be complete.
    has_faults: bool,
    counts: Counts,
    hand_overs: u32,
}

impl Model {
    fn new(seed: u64) -> Model {
        let mut rng = SplitMix64::new(seed);
        let has_faults = rng.coin();
        let limits = Limits {
            bytes: 1 << (8 + rng.below(10)),
            drain_timeout: if has_faults { 30 * MILLISECOND } else { HOUR },
            ..limits(1 + rng.below(6) as usize, 1 + rng.below(60) as usize)
        };
        let (partitions, keys) = (1 + rng.below(3) as usize, 1 + rng.below(12));
        let partition = |index| {
            let mut offset = 0;
            let record = |_| {
                offset += 1 + rng.below(2);
                keyed_record(index, offset, (rng.below(8) > 0).then(|| rng.below(keys)))
            };
            ModelPartition { log: (0..60).map(record).collect(), ..ModelPartition::default() }
        };
        let partitions = (0..partitions).map(partition).collect();
        let scheduler = Scheduler::new(limits, Jitter::from_seed(seed));
        let (jobs, dead_letters, counts) = Default::default();
        Model {
            scheduler,
            limits,
            rng,
            now: Instant::now(),
            partitions,
            jobs,
            dead_letters,
            has_faults,
            counts,
            hand_overs: 0,
        }
    }

    fn partition_of(&mut self, assignment: AssignmentId) -> &mut ModelPartition {
        self.partitions
            .iter_mut()
            .find(|it| it.assignment == Some(assignment))
            .expect("the assignment has not ended")
    }

    fn step(&mut self, may_revoke: bool) {
        let index = self.rng.below(self.partitions.len() as u64) as usize;
        match (self.rng.below(40), self.partitions[index].assignment) {
            (0..10, None) => {
                let partition = &mut self.partitions[index];
                let start = partition.log[..partition.read].last().map_or(Offset(0).into(), position_after);
                partition.assignment = Some(self.scheduler.add_partition(start));
            }
            (0..10, Some(assignment)) => self.read(index, assignment),
            (10, Some(assignment)) if may_revoke => {
                self.partitions[index].is_draining = true;
                self.scheduler.drain_partition(self.now, assignment);
            }
            (11, Some(assignment)) if may_revoke && self.has_faults => {
                self.scheduler.cancel_partition(assignment)
            }
            (12..16, _) => {
                self.now += MILLISECOND * self.rng.below(20) as u32;
                self.scheduler.on_time(self.now);
            }
            (16..19, _) if !self.dead_letters.is_empty() => self.end_dead_letter(may_revoke),
            (19.., _) if !self.jobs.is_empty() => self.end_job(),
            _ => {}
        }
        self.execute_actions();
        self.check_state();
    }

    fn read(&mut self, index: usize, assignment: AssignmentId) {
        let held =
            |it: &ModelPartition| (it.in_hand().count(), it.in_hand().map(record_bytes).sum::<usize>());
        let shares = self.partitions.iter().filter(|it| it.assignment.is_some()).count();
        let (partition, limits) = (&mut self.partitions[index], self.limits);
        let mut available = self.rng.below(30);
        self.scheduler.add_records(assignment, || {
            let (records, bytes) = held(partition);
            assert!(!partition.is_draining && !partition.is_cancelled, "a revoked partition is read");
            assert!(
                records == 0 || records < limits.records / shares && bytes < limits.bytes / shares,
                "it is full"
            );
            available = available.checked_sub(1)?;
            let record = partition.log.get(partition.read)?.clone();
            partition.read += 1;
            Some((position_after(&record), record))
        });
    }

    fn end_job(&mut self) {
        let job = self.jobs.swap_remove(self.rng.below(self.jobs.len() as u64) as usize);
        if self.partition_of(job.assignment).is_cancelled && self.rng.coin() {
            return self.scheduler.on_job_cancelled(&job);
        }
        let (len, now) = (job.records.len(), self.now);
        let done = if self.rng.below(3) > 0 { len } else { self.rng.below(len as u64) as usize };
        for (record, _) in &job.records[..done] {
            assert!(self.partition_of(job.assignment).finished.insert(record.offset), "finished twice");
        }
        self.counts.processed += done as u64;
        let (error, pause) = match self.rng.below(6) {
            _ if done == len => (None, Duration::ZERO),
            0 if done > 0 => (None, Duration::ZERO),
            1 | 2 => return self.jobs.push(self.scheduler.on_job_suspended(&job, done)),
            3 => (Some(HandlerError::dead("dead")), HOUR),
            4 => (Some(HandlerError::retry_after(50 * MILLISECOND, "later")), 50 * MILLISECOND),
            _ => (Some(HandlerError::retry("again")), 5 * MILLISECOND),
        };
        if error.is_some() {
            let (record, attempt) = &job.records[done];
            self.partition_of(job.assignment).failures.insert(record.offset, (*attempt, now + pause));
        }
        let elapsed = if self.rng.below(8) == 0 { MILLISECOND } else { Duration::ZERO };
        self.scheduler.on_job_ended(now, &job, JobReport { done, error, elapsed });
    }

    fn end_dead_letter(&mut self, may_fail: bool) {
        let dead = self.dead_letters.swap_remove(self.rng.below(self.dead_letters.len() as u64) as usize);
        let is_written = !(may_fail && self.has_faults && self.rng.below(4) == 0);
        self.scheduler.on_dead_letter_ended(&dead, is_written);
        if is_written {
            assert!(self.partition_of(dead.assignment).finished.insert(dead.record.offset), "finished twice");
            self.counts.dead += 1;
        } else {
            self.partition_of(dead.assignment).is_draining = true;
            self.scheduler.drain_partition(self.now, dead.assignment);
        }
    }

    fn execute_actions(&mut self) {
        while let Some(action) = self.scheduler.next_action() {
            match action {
                Action::Run(job) => self.start_job(job),
                Action::WriteDeadLetter(dead) => {
                    assert!(dead.error == "dead" || dead.attempts == self.limits.attempts, "{dead:?}");
                    self.dead_letters.push(*dead);
                }
                Action::Cancel(assignment) => self.partition_of(assignment).is_cancelled = true,
                Action::Drained { assignment, position, is_complete } => {
                    self.hand_over(assignment, position, is_complete)
                }
            }
        }
    }

    fn start_job(&mut self, job: Job) {
        let running = self.jobs.iter().filter(|other| other.assignment == job.assignment);
        let running: Vec<_> =
            running.flat_map(|job| job.records.iter().map(|(record, _)| record.offset)).collect();
        let (now, attempts) = (self.now, self.limits.attempts);
        let partition = self.partition_of(job.assignment);
        assert!(!partition.is_cancelled);
        let last_started =
            running.iter().chain(partition.finished.last()).chain(partition.failures.keys()).max();
        for (index, (record, attempt)) in job.records.iter().enumerate() {
            assert!(!running.contains(&record.offset) && !partition.finished.contains(&record.offset));
            assert!(!partition.is_draining || Some(&record.offset) <= last_started, "the drain goes too far");
            let (failures, due) = partition.failures.get(&record.offset).copied().unwrap_or((0, now));
            assert!(*attempt == failures + 1 && *attempt <= attempts && due <= now);
            let is_before = |other: &&ConsumedRecord| {
                other.key.is_some() && other.key == record.key && other.offset < record.offset
            };
            for earlier in partition.in_hand().filter(is_before) {
                assert!(
                    job.records[..index].iter().any(|(other, _)| other == earlier),
                    "a key is out of order"
                );
            }
        }
        self.jobs.push(job);
    }

    /// The next member starts at the committed position.
    fn hand_over(&mut self, assignment: AssignmentId, position: ReadPosition, is_complete: bool) {
        assert!(self.jobs.iter().all(|job| job.assignment != assignment), "a record would be in two members");
        assert!(self.dead_letters.iter().all(|dead| dead.assignment != assignment));
        assert!(is_complete || self.has_faults);
        let partition = self.partition_of(assignment);
        assert!(partition.in_hand().all(|record| record.offset >= position.offset), "a record is skipped");
        let repeated = partition.finished.split_off(&position.offset);
        assert!(repeated.is_empty() || !is_complete, "{repeated:?} are repeated");
        let (log, finished) = (std::mem::take(&mut partition.log), std::mem::take(&mut partition.finished));
        let read = log.partition_point(|record| record.offset < position.offset);
        *partition = ModelPartition { log, read, finished, ..ModelPartition::default() };
        self.hand_overs += 1;
    }

    fn check_state(&self) {
        let in_hand = || self.partitions.iter().flat_map(ModelPartition::in_hand);
        let (records, bytes, jobs) = (in_hand().count(), in_hand().map(record_bytes).sum(), self.jobs.len());
        let counts = self.scheduler.counts();
        assert_eq!(counts, Counts { records, bytes, jobs, retried: counts.retried, ..self.counts });
        assert!(jobs <= self.limits.workers && records <= self.limits.records + self.partitions.len());
        for partition in &self.partitions {
            let Some(position) =
                partition.assignment.and_then(|assignment| self.scheduler.committable(assignment))
            else {
                continue;
            };
            let finished =
                partition.log.iter().take_while(|record| partition.finished.contains(&record.offset));
            assert_eq!(position, finished.last().map_or(Offset(0).into(), position_after));
        }
    }
}

#[test]
fn random_runs_keep_order_limits_and_commits_and_finish_every_record() {
    let (mut hand_overs, mut dead_letters) = (0, 0);
    for seed in 0..200 {
        let run = std::panic::catch_unwind(|| {
            let mut model = Model::new(seed);
            (0..400).for_each(|_| model.step(true));
            let is_finished = |_| {
                model.step(false);
                model.partitions.iter().all(|it| it.finished.len() == it.log.len())
            };
            assert!((0..20_000).any(is_finished), "the scheduler is stuck");
            (model.hand_overs, model.counts.dead)
        });
        let Ok((handed_over, dead)) = run else { panic!("seed {seed}") };
        hand_overs += handed_over;
        dead_letters += dead;
    }
    assert!(hand_overs > 20 && dead_letters > 20, "{hand_overs} {dead_letters}");
}

/// Offers records with these keys, from offset 0 on. Returns how many the scheduler took.
fn offer(scheduler: &mut Scheduler, assignment: AssignmentId, keys: impl IntoIterator<Item = u64>) -> usize {
    let before = scheduler.counts().records;
    let mut records = keys.into_iter().zip(0..).map(|(key, offset)| keyed_record(0, offset, Some(key)));
    scheduler.add_records(assignment, || records.next().map(|record| (position_after(&record), record)));
    scheduler.counts().records - before
}

fn start_jobs(scheduler: &mut Scheduler) -> Vec<Job> {
    std::iter::from_fn(|| scheduler.next_job()).collect()
}

fn finish_job(scheduler: &mut Scheduler, job: &Job, elapsed: Duration) {
    scheduler.on_job_ended(Instant::now(), job, JobReport { done: job.records.len(), error: None, elapsed });
}

fn with_partitions<const N: usize>(limits: Limits) -> (Scheduler, [AssignmentId; N]) {
    let mut scheduler = Scheduler::new(limits, Jitter::from_seed(1));
    let assignments = [(); N].map(|()| scheduler.add_partition(Offset(0).into()));
    (scheduler, assignments)
}

#[test]
fn stuck_partition_leaves_workers_and_room_to_the_others() {
    let (mut scheduler, [stuck, other]) = with_partitions(limits(8, 100));
    assert_eq!(offer(&mut scheduler, stuck, 0..1000), 50);
    assert_eq!(start_jobs(&mut scheduler).len(), 6);
    assert_eq!(offer(&mut scheduler, other, 0..1000), 50);
    assert_eq!(start_jobs(&mut scheduler).iter().map(|job| job.assignment).collect::<Vec<_>>(), [other; 2]);
}

#[test]
fn failing_key_holds_neither_a_worker_nor_a_drain_that_it_cannot_meet() {
    let (mut scheduler, [assignment]) = with_partitions(limits(1, 100));
    offer(&mut scheduler, assignment, [1, 1, 2]);
    let (now, error) = (Instant::now(), Some(HandlerError::retry_after(Duration::MAX, "later")));
    let first = start_jobs(&mut scheduler).remove(0);
    scheduler.on_job_ended(now, &first, JobReport { done: 0, error, elapsed: MILLISECOND });
    let second = start_jobs(&mut scheduler).remove(0);
    assert_eq!(second.records[0].0.offset, Offset(2));
    finish_job(&mut scheduler, &second, MILLISECOND);
    scheduler.drain_partition(now, assignment);
    let drained = scheduler.next_action();
    assert_matches!(drained, Some(Action::Drained { position, is_complete: false, .. }) if position.offset.0 == 0);
    assert_eq!(scheduler.deadline(), None);
}

#[test]
fn jobs_grow_for_a_quick_handler_and_shrink_for_a_slow_one() {
    let (mut scheduler, [assignment]) = with_partitions(limits(4, 1000));
    offer(&mut scheduler, assignment, [7; 1000]);
    let sizes = [0, 0, 0, 100, 100].map(|millis| {
        let job = start_jobs(&mut scheduler).remove(0);
        finish_job(&mut scheduler, &job, MILLISECOND * millis);
        job.records.len()
    });
    assert_eq!(sizes, [1, 2, 4, 8, 1]);
}

/// Simulates a busy pool with the default limits until `shutdown_after`, and returns whether the drain then repeats nothing. Each
/// partition has endless records; `key_of` gives the key of an offset, and `millis_of` the handler's time for a key.
fn drains_in_time<const PARTITIONS: usize>(
    workers: usize,
    shutdown_after: Duration,
    key_of: fn(u64) -> u64,
    millis_of: fn(u64) -> u32,
) -> bool {
    let limits = Limits { bytes: 64 << 20, drain_timeout: Duration::from_secs(25), ..limits(workers, 4096) };
    let (mut scheduler, assignments) = with_partitions::<PARTITIONS>(limits);
    let (start, mut next_offsets) = (Instant::now(), [0; PARTITIONS]);
    let (mut now, mut running) = (start, BTreeMap::new());
    while !scheduler.is_empty() {
        for (assignment, next) in assignments.iter().zip(&mut next_offsets) {
            if now >= start + shutdown_after {
                scheduler.drain_partition(now, *assignment);
            }
            scheduler.add_records(*assignment, || {
                let record = keyed_record(0, *next, Some(key_of(*next)));
                *next += 1;
                Some((position_after(&record), record))
            });
        }
        while let Some(action) = scheduler.next_action() {
            match action {
                Action::Run(job) => {
                    let offset = job.records[0].0.offset;
                    let elapsed = MILLISECOND * millis_of(key_of(offset.0));
                    running.insert((now + elapsed, job.assignment, offset), (job, elapsed));
                }
                Action::Drained { is_complete: true, .. } => {}
                _ => return false,
            }
        }
        if let Some(((end, ..), (job, elapsed))) = running.pop_first() {
            now = end;
            finish_job(&mut scheduler, &job, elapsed);
            scheduler.on_time(now);
        }
    }
    true
}

#[test]
fn busy_or_slow_keys_are_drained_in_time() {
    let rare_key = |offset: u64| if offset.is_multiple_of(40) { 0 } else { offset };
    let busy_key = |offset: u64| if offset % 10 == 9 { offset } else { 0 };
    let slow_key = |key| if key == 0 { 100 } else { 1 };
    for after in [100, 5000, 20_000].map(Duration::from_millis) {
        assert!(drains_in_time::<1>(32, after, rare_key, slow_key), "one slow key, {after:?}");
        assert!(drains_in_time::<1>(32, after, busy_key, |_| 50), "one busy key, {after:?}");
        assert!(drains_in_time::<12>(4, after, busy_key, |_| 50), "few workers, {after:?}");
        assert!(drains_in_time::<1>(256, after, busy_key, |_| 200), "many workers, {after:?}");
    }
}

#[test]
fn draining_partition_gets_workers_first() {
    let (mut scheduler, [kept, revoked]) = with_partitions(limits(2, 100));
    offer(&mut scheduler, revoked, [1, 1, 1, 2]);
    for _ in 0..2 {
        let job = start_jobs(&mut scheduler).remove(0);
        finish_job(&mut scheduler, &job, MILLISECOND);
    }
    // Offset 2 waits for a retry while offset 3 finishes.
    let (job, now) = (start_jobs(&mut scheduler).remove(0), Instant::now());
    scheduler.on_job_ended(
        now,
        &job,
        JobReport { done: 0, error: Some("later".into()), elapsed: MILLISECOND },
    );
    let job = start_jobs(&mut scheduler).remove(0);
    finish_job(&mut scheduler, &job, MILLISECOND);
    scheduler.drain_partition(now, revoked);
    offer(&mut scheduler, kept, [1]);
    scheduler.on_time(now + 100 * MILLISECOND);
    assert_eq!(
        start_jobs(&mut scheduler).iter().map(|job| job.assignment).collect::<Vec<_>>(),
        [revoked, kept]
    );
}
