use proptest::prelude::*;
use quire_protocol::rpc::control::share_acknowledgement::Kind;

use super::*;
use crate::fixtures::{test_partition, test_record};

const SECOND: Duration = Duration::from_secs(1);
const SETTINGS: ShareSettings = ShareSettings {
    lock_duration_ms: 30_000,
    delivery_limit: 5,
    can_renew: true,
    has_dead_letter_topic: true,
};

/// A scheduler whose broker `n` leads partition `n`. The fixture plays the brokers and the workers.
struct Fixture {
    scheduler: Scheduler,
    now: Instant,
    /// The fetch in flight at each broker: its records and its wait in milliseconds.
    fetches: BTreeMap<u32, (u32, u32)>,
    /// The number of acknowledgements in each unconfirmed request.
    unconfirmed: BTreeMap<u32, VecDeque<usize>>,
    /// Every acknowledgement that was sent, as partition, offset and kind.
    acknowledged: Vec<(u32, u64, Kind)>,
    running: Vec<(JobId, JobRecords)>,
    cancelled: BTreeSet<JobId>,
    next_offset: u64,
    /// The delivery count of fetched records.
    deliveries: u32,
    /// When the jobs began to run.
    polled_at: Option<Instant>,
}

impl Fixture {
    fn new(workers: usize, brokers: u32) -> Fixture {
        let limits = Limits {
            workers,
            backoff: Backoff { first: SECOND, longest: SECOND },
            attempt_timeout: 100 * SECOND,
            drain_timeout: 25 * SECOND,
            request_timeout: 3600 * SECOND,
        };
        let now = Instant::now();
        let mut scheduler = Scheduler::new(now, limits, Jitter::from_seed(1));
        scheduler.set_partitions(
            now,
            (0..brokers).map(|id| (BrokerId(id), [test_partition(id)].into())).collect(),
        );
        let mut fixture = Fixture {
            scheduler,
            now,
            fetches: BTreeMap::new(),
            unconfirmed: BTreeMap::new(),
            acknowledged: Vec::new(),
            running: Vec::new(),
            cancelled: BTreeSet::new(),
            next_offset: 0,
            deliveries: 1,
            polled_at: Some(now),
        };
        fixture.pass(Duration::ZERO);
        fixture
    }

    /// Lets time pass, and executes the scheduler's actions until it has none.
    fn pass(&mut self, time: Duration) {
        self.now += time;
        loop {
            let (actions, deadline) = self.scheduler.take_actions(self.now);
            if actions.is_empty() {
                return assert!(
                    self.scheduler.has_ended() || deadline.is_none_or(|at| at > self.now),
                    "the driver would spin"
                );
            }
            actions.into_iter().for_each(|action| self.execute(action));
        }
    }

    fn execute(&mut self, action: Action) {
        match action {
            Action::Open(broker) => self.scheduler.on_opened(self.now, broker, SETTINGS),
            Action::Send(BrokerId(broker), request) => {
                for sent in &request.acknowledgements {
                    self.acknowledged
                        .extend((sent.first..sent.end).map(|offset| (sent.partition, offset, sent.kind())));
                }
                if !request.acknowledgements.is_empty() {
                    self.unconfirmed.entry(broker).or_default().push_back(request.acknowledgements.len());
                }
                if request.records_max > 0 {
                    assert!(
                        self.fetches.insert(broker, (request.records_max, request.wait_ms)).is_none(),
                        "a second fetch"
                    );
                }
            }
            Action::Run(id, records) => self.running.push((id, records)),
            Action::Cancel(id) => _ = self.cancelled.insert(id),
            Action::CheckJob(id) => self.scheduler.on_job_overdue(self.now, id, self.polled_at),
            Action::TimeOut(broker) => self.fail(broker.0),
            Action::Close(_) | Action::ReportDead { .. } => {}
        }
    }

    /// Answers the broker's fetch with up to this many records.
    fn respond(&mut self, broker: u32, records: u32) {
        let Some((requested, _)) = self.fetches.remove(&broker) else { return };
        let offsets = self.next_offset..self.next_offset + u64::from(records.min(requested));
        self.next_offset = offsets.end;
        let acquired = AcquiredPartition {
            id: test_partition(broker),
            offsets: vec![Offset(offsets.start)..Offset(offsets.end)],
            records: offsets.clone().map(|offset| (test_record(broker, offset), self.deliveries)).collect(),
            gaps: Vec::new(),
            unreadable: Vec::new(),
        };
        let partitions = if offsets.is_empty() { Vec::new() } else { vec![acquired] };
        self.scheduler.on_fetched(self.now, BrokerId(broker), SETTINGS, partitions, false);
        self.pass(Duration::ZERO);
    }

    fn confirm(&mut self, broker: u32, succeeds: bool) {
        while let Some(count) = self.unconfirmed.entry(broker).or_default().pop_front() {
            let failed = if succeeds { BTreeSet::new() } else { (0..count).collect() };
            self.scheduler.on_acknowledged(self.now, BrokerId(broker), &failed);
        }
        self.pass(Duration::ZERO);
    }

    fn fail(&mut self, broker: u32) {
        if self.scheduler.sessions.contains_key(&BrokerId(broker)) {
            self.fetches.remove(&broker);
            self.unconfirmed.remove(&broker);
            self.scheduler.on_session_failed(self.now, BrokerId(broker));
        }
    }

    /// Ends the oldest job. With an error, its first record fails.
    fn end_job(&mut self, error: Option<HandlerError>) {
        let (id, records) = self.running.remove(0);
        match self.cancelled.remove(&id) {
            true => self.scheduler.on_job_cancelled(id),
            false => {
                let done = if error.is_some() { 0 } else { records.len() };
                self.scheduler.on_job_ended(
                    self.now,
                    id,
                    JobReport { done, error, elapsed: Duration::from_micros(1) },
                );
            }
        }
        self.pass(Duration::ZERO);
    }

    fn take_kinds(&mut self) -> Vec<Kind> {
        self.acknowledged.drain(..).map(|(_, _, kind)| kind).collect()
    }
}

#[test]
fn idle_leaders_share_the_workers_and_a_backlog_gets_them_all() {
    let mut fixture = Fixture::new(6, 3);
    assert_eq!(fixture.fetches, [(0, (2, 500)), (1, (2, 500)), (2, (2, 500))].into());

    fixture.respond(0, 2);
    [1, 2].into_iter().for_each(|broker| fixture.respond(broker, 0));
    assert_eq!(fixture.fetches, [(0, (2, 0))].into());
    fixture.respond(0, 2);
    fixture.respond(0, 2);
    assert_eq!((fixture.running.len(), fixture.fetches.len()), (6, 0));

    fixture.pass(SECOND);
    fixture.end_job(None);
    assert_eq!(fixture.fetches.values().collect::<Vec<_>>(), [&(1, 0)], "one leader gets the free worker");
}

#[test]
fn record_counts_as_processed_only_when_the_broker_confirms_it() {
    let mut fixture = Fixture::new(2, 1);
    fixture.respond(0, 2);
    for (succeeds, expected) in [(true, (1, 0)), (false, (1, 1))] {
        let before = fixture.scheduler.counts().processed;
        fixture.end_job(None);
        assert_eq!(fixture.scheduler.counts().processed, before);
        fixture.confirm(0, succeeds);
        assert_eq!((fixture.scheduler.counts().processed, fixture.scheduler.counts().lost), expected);
    }
}

#[test]
fn failed_renewal_cancels_the_handler() {
    let mut fixture = Fixture::new(1, 1);
    fixture.respond(0, 1);
    for succeeds in [true, false] {
        fixture.pass(10 * SECOND);
        assert_eq!((fixture.take_kinds(), fixture.cancelled.len()), (vec![Kind::Renew], 0));
        fixture.confirm(0, succeeds);
    }
    assert_eq!(fixture.cancelled.len(), 1);
    fixture.end_job(None);
    assert_eq!(fixture.take_kinds(), []);
}

#[test]
fn blocked_job_loses_its_record_but_keeps_its_worker() {
    for (has_started, expected) in [(true, Kind::Release), (false, Kind::Return)] {
        let mut fixture = Fixture::new(1, 1);
        fixture.polled_at = has_started.then_some(fixture.now);
        fixture.respond(0, 1);
        (0..12).for_each(|_| fixture.pass(10 * SECOND));
        assert_eq!((fixture.take_kinds().last(), fixture.fetches.len()), (Some(&expected), 0));
    }
}

#[test]
fn last_attempt_runs_under_the_previous_lock() {
    let mut fixture = Fixture::new(2, 1);
    fixture.deliveries = SETTINGS.delivery_limit - 1;
    fixture.respond(0, 1);
    fixture.end_job(Some(HandlerError::retry("again")));
    fixture.pass(SECOND);
    assert_eq!((fixture.running[0].1[0].1, fixture.take_kinds()), (SETTINGS.delivery_limit, vec![]));

    fixture.end_job(Some(HandlerError::retry("again")));
    assert_eq!(fixture.take_kinds(), [Kind::GiveUp]);
}

#[test]
fn records_that_were_read_ahead_are_returned_when_the_handler_turns_slow() {
    let mut fixture = Fixture::new(1, 1);
    while fixture.scheduler.queue.is_empty() {
        (0..fixture.running.len()).for_each(|_| fixture.end_job(None));
        fixture.confirm(0, true);
        fixture.respond(0, u32::MAX);
    }
    fixture.take_kinds();
    let queued = fixture.scheduler.queue.len();

    fixture.pass(QUEUE_TIME_MAX);
    assert_eq!(fixture.take_kinds(), vec![Kind::Return; queued]);
}

proptest! {
    /// Each step is a kind of event, a broker, and a number.
    #[test]
    fn every_record_ends_at_most_once_and_a_shutdown_ends_all(
        workers in 1usize..5, steps in proptest::collection::vec((0..12u8, 0..3u32, 0..20u32), 0..200),
    ) {
        let mut fixture = Fixture::new(workers, 3);
        for (kind, broker, number) in steps {
            match kind {
                0..=2 => {
                    fixture.deliveries = 1 + number % 5;
                    fixture.respond(broker, number);
                }
                3..=5 if !fixture.running.is_empty() => fixture.end_job(None),
                6 if !fixture.running.is_empty() => fixture.end_job(Some(HandlerError::retry("again"))),
                7 | 8 => fixture.confirm(broker, number > 0),
                9 if number < 5 => fixture.fail(broker),
                10 => fixture.scheduler.set_paused(number < 5),
                _ => fixture.pass(Duration::from_millis(number.pow(3).into())),
            }
            fixture.pass(Duration::ZERO);
            prop_assert!(fixture.running.len() <= workers);
        }

        fixture.scheduler.start_shutdown(fixture.now);
        fixture.pass(Duration::ZERO);
        (0..fixture.running.len()).for_each(|_| fixture.end_job(None));
        for broker in 0..3 {
            fixture.respond(broker, 1);
            (0..2).for_each(|_| fixture.confirm(broker, true));
        }
        let counts = fixture.scheduler.counts();
        prop_assert!(fixture.scheduler.has_ended());
        prop_assert_eq!((counts.records, counts.bytes, fixture.scheduler.queued_bytes), (0, 0, 0));

        fixture.acknowledged.retain(|(_, _, kind)| *kind != Kind::Renew);
        let ended: BTreeSet<_> = fixture.acknowledged.iter().map(|(_, offset, _)| *offset).collect();
        prop_assert_eq!(ended.len(), fixture.acknowledged.len());
    }
}
