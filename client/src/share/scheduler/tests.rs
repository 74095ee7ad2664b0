use proptest::prelude::*;
use quire_protocol::rpc::control::share_acknowledgement::Kind;

use quire_protocol::{CollectBTree, LeaderEpoch};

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
    lost: u32,
    leader_epoch: u32,
    /// How long each job takes.
    job_time: Duration,
    /// The pause of every release that was sent, in milliseconds.
    pauses: Vec<u32>,
    /// When the jobs began to run.
    polled_at: Option<Instant>,
}

impl Fixture {
    fn new(workers: usize, brokers: u32) -> Fixture {
        let limits = Limits {
            workers,
            is_bulk: false,
            backoff: None,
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
            lost: 0,
            leader_epoch: 0,
            job_time: SECOND,
            pauses: Vec::new(),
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
                    self.pauses.extend((sent.kind() == Kind::Release).then_some(sent.pause_ms));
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
        let delivery = Delivery {
            number: self.deliveries,
            lost: self.lost,
            leader_epoch: LeaderEpoch(self.leader_epoch),
        };
        let acquired = AcquiredPartition {
            id: test_partition(broker),
            offsets: vec![(Offset(offsets.start)..Offset(offsets.end), delivery)],
            records: offsets.clone().map(|offset| (test_record(broker, offset), self.deliveries)).collect(),
            gaps: Vec::new(),
            unreadable: Vec::new(),
        };
        let partitions = if offsets.is_empty() { Vec::new() } else { vec![acquired] };
        self.scheduler.on_fetched(self.now, BrokerId(broker), SETTINGS, partitions, false);
        self.pass(Duration::ZERO);
    }

    fn confirm(&mut self, broker: u32, succeeds: bool) {
        self.answer(broker, (!succeeds).then_some(false));
    }

    /// Answers the broker's acknowledgements. A failure says whether they can be repeated.
    fn answer(&mut self, broker: u32, failure: Option<bool>) {
        while let Some(count) = self.unconfirmed.entry(broker).or_default().pop_front() {
            let failed = (0..count).filter_map(|index| Some((index, failure?))).collect_map();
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
                self.scheduler.on_job_ended(self.now, id, JobReport { done, error, elapsed: self.job_time });
            }
        }
        self.pass(Duration::ZERO);
    }

    fn take_kinds(&mut self) -> Vec<Kind> {
        self.acknowledged.drain(..).map(|(_, _, kind)| kind).collect()
    }
}

#[test]
fn bulk_jobs_grow_only_while_the_handler_is_quick() {
    let mut fixture = Fixture::new(64, 1);
    fixture.scheduler.limits.is_bulk = true;
    // Ends the running jobs after this time, and returns the size of the largest.
    let mut run_jobs = |elapsed: Duration| {
        fixture.respond(0, u32::MAX);
        fixture.pass(elapsed);
        let jobs = std::mem::take(&mut fixture.running);
        for (id, records) in &jobs {
            let report = JobReport { done: records.len(), error: None, elapsed };
            fixture.scheduler.on_job_ended(fixture.now, *id, report);
        }
        fixture.pass(Duration::ZERO);
        fixture.confirm(0, true);
        jobs.iter().map(|(_, records)| records.len()).max().unwrap_or(0)
    };

    assert_eq!([SECOND; 3].map(&mut run_jobs), [64; 3]);
    assert_eq!([Duration::from_millis(1); 40].map(&mut run_jobs)[38..].iter().max(), Some(&500));
    assert_eq!([SECOND; 6].map(&mut run_jobs)[4..], [64; 2]);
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
fn default_attempts_outlast_four_minutes_and_lost_deliveries_are_no_attempts() {
    let mut fixture = Fixture::new(1, 1);
    fixture.lost = 2;
    for attempt in 1..=SETTINGS.delivery_limit {
        fixture.deliveries = fixture.lost + attempt;
        fixture.respond(0, 1);
        fixture.end_job(Some(HandlerError::retry("again")));
        assert_eq!(fixture.scheduler.counts().records, 0, "the broker keeps the record during its pause");
    }
    assert_eq!(
        fixture.take_kinds(),
        [Kind::Release, Kind::Release, Kind::Release, Kind::Release, Kind::GiveUp]
    );
    assert!(
        fixture.pauses[0] <= 2000 && fixture.pauses.iter().sum::<u32>() >= 240_000,
        "{:?}",
        fixture.pauses
    );
}

#[test]
fn handler_outlasts_a_change_of_leader_and_its_result_goes_to_the_next() {
    let mut fixture = Fixture::new(2, 1);
    fixture.respond(0, 2);
    fixture.end_job(None);
    fixture.fail(0);
    fixture.take_kinds();

    let leaders = BTreeMap::from([(BrokerId(1), [test_partition(0)].into())]);
    fixture.scheduler.follow_leaders(fixture.now, &leaders);
    fixture.scheduler.set_partitions(fixture.now, leaders);
    fixture.pass(Duration::ZERO);
    // The next leader is still loading the partition at first.
    for failure in [Some(true), None] {
        assert_eq!(std::mem::take(&mut fixture.acknowledged), [(0, 0, Kind::Accept), (0, 1, Kind::Renew)]);
        fixture.answer(1, failure);
        fixture.pass(SECOND);
    }

    fixture.end_job(None);
    fixture.confirm(1, true);
    let counts = fixture.scheduler.counts();
    assert_eq!((counts.processed, counts.lost, fixture.cancelled.len()), (2, 0, 0));
}

#[test]
fn record_that_the_next_leader_delivers_to_its_holder_does_not_start_again() {
    for (leader_epoch, jobs, cancelled) in [(1, 1, 0), (0, 2, 1)] {
        let mut fixture = Fixture::new(2, 1);
        fixture.respond(0, 1);
        (fixture.next_offset, fixture.leader_epoch) = (0, leader_epoch);
        fixture.respond(0, 1);
        assert_eq!((fixture.running.len(), fixture.cancelled.len()), (jobs, cancelled));
    }
}

#[test]
fn handler_is_cancelled_once_no_leader_has_confirmed_its_lock_for_its_duration() {
    let mut fixture = Fixture::new(1, 1);
    fixture.respond(0, 1);
    fixture.fail(0);
    for _ in 0..30 {
        assert!(fixture.cancelled.is_empty());
        fixture.answer(0, Some(true));
        fixture.pass(SECOND);
    }
    assert_eq!((fixture.cancelled.len(), fixture.scheduler.counts().lost), (1, 1));
}

#[test]
fn quick_handler_gets_many_records_for_each_round_trip_to_a_distant_leader() {
    let mut fixture = Fixture::new(1, 1);
    fixture.job_time = Duration::from_micros(1);
    for _ in 0..10 {
        fixture.pass(Duration::from_millis(50));
        fixture.confirm(0, true);
        fixture.respond(0, u32::MAX);
        while !fixture.running.is_empty() {
            fixture.end_job(None);
        }
    }
    assert!(fixture.next_offset >= 100, "{}", fixture.next_offset);
}

#[test]
fn records_that_were_read_ahead_are_returned_when_the_handler_turns_slow() {
    let mut fixture = Fixture::new(1, 1);
    fixture.job_time = Duration::from_micros(1);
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
        workers in 1usize..5, is_bulk: bool,
        steps in proptest::collection::vec((0..14u8, 0..3u32, 0..20u32), 0..200),
    ) {
        let mut fixture = Fixture::new(workers, 3);
        fixture.scheduler.limits.is_bulk = is_bulk;
        fixture.job_time = Duration::from_micros(1);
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
                11 => fixture.answer(broker, Some(true)),
                12 => fixture.scheduler.follow_leaders(fixture.now, &[(BrokerId(broker), [test_partition(number % 3)].into())].into()),
                _ => fixture.pass(Duration::from_millis(number.pow(3).into())),
            }
            fixture.pass(Duration::ZERO);
            prop_assert!(fixture.running.len() <= workers);
        }

        fixture.scheduler.start_shutdown(fixture.now);
        fixture.pass(Duration::ZERO);
        (0..fixture.running.len()).for_each(|_| fixture.end_job(None));
        for _ in 0..3 {
            for broker in 0..3 {
                fixture.respond(broker, 1);
                fixture.confirm(broker, true);
            }
            fixture.pass(SECOND);
        }
        let counts = fixture.scheduler.counts();
        prop_assert!(fixture.scheduler.has_ended());
        prop_assert_eq!((counts.records, counts.bytes, fixture.scheduler.queued_bytes), (0, 0, 0));

        fixture.acknowledged.retain(|(_, _, kind)| *kind != Kind::Renew);
        // A decision can be repeated, but a record never gets two different ones.
        let decided: BTreeSet<_> = fixture.acknowledged.iter().map(|(_, offset, kind)| (*offset, *kind)).collect();
        let ended: BTreeSet<_> = decided.iter().map(|(offset, _)| *offset).collect();
        prop_assert_eq!(ended.len(), decided.len());
        prop_assert!(counts.processed <= decided.iter().filter(|(_, kind)| *kind == Kind::Accept).count() as u64);
    }
}
