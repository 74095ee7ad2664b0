//! Producers of both protocols compete for one id, by seed, while appends fail, markers are lost and the log is reloaded.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quire_engine::SplitMix64;
use quire_engine::coordination::RequestId;
use quire_engine::transaction::TransactionSettings;
use quire_engine::transaction::record::{EndCause, NO_OP_KEY, TransactionRecord};
use quire_engine::transaction::request::TransactionProtocol::{V1, V2};
use quire_engine::transaction::request::{Participant, Request, Response, TransactionState};
use quire_protocol::batch::ProducerIdentity;
use quire_protocol::transaction::TransactionOutcome::{Abort, Commit};
use quire_protocol::{ProducerEpoch, ProducerId};

use super::rig::{ID, Rig, TIMEOUT, add, end, identity, init, verify};

const EPOCH_MAX: ProducerEpoch = ProducerEpoch(5);
const SEEDS: u64 = 150;

struct World {
    rig: Rig,
    random: SplitMix64,
    /// The last identity that a response contained.
    producer: ProducerIdentity,
    sent: Vec<Request>,
    waiting: BTreeMap<RequestId, Request>,
    /// The committed records, and how much of the log they cover.
    history: Vec<TransactionRecord>,
    checked: usize,
    /// The written markers, by transaction number.
    written: BTreeSet<(u32, Participant)>,
    commits: usize,
}

impl World {
    fn step(&mut self) {
        match self.random.below(40) {
            0..=11 => self.send(),
            12..=25 => self.rig.commit_one(),
            26..=33 => self.write_marker(),
            34..=35 => self.rig.pass(Duration::from_millis(self.random.below(3000))),
            36 => self.rig.fail_appends(self.random.below(3) as usize),
            37 => self.rig.fail_over(),
            38 => [false, true].into_iter().for_each(|are_enough| self.rig.set_enough_replicas(are_enough)),
            _ => self.rig.pass(Duration::from_millis(10)),
        }
        self.check();
    }

    fn send(&mut self) {
        let (producer, random, spare) = (self.producer, &mut self.random, 100 + self.sent.len() as u64);
        let partitions = [random.below(3) as u32, random.below(3) as u32];
        let mut request = match random.below(20) {
            0..=1 => init(ID, random.coin().then_some(producer), spare),
            2..=7 => add(producer, &partitions),
            8..=9 => verify(producer, &partitions),
            10..=15 => end(
                producer,
                if random.below(3) == 0 { Abort } else { Commit },
                if random.coin() { V1 } else { V2 },
            ),
            16 => Request::Abort { transactional_id: ID.into() },
            _ => {
                self.sent[self.sent.len() - 1 - random.below(self.sent.len().min(12) as u64) as usize].clone()
            }
        };
        if let Request::Init { spare: unused, .. } | Request::End { spare: unused, .. } = &mut request {
            *unused = ProducerId(spare);
        }
        self.sent.push(request.clone());
        self.waiting.insert(self.rig.send(request.clone()), request);
    }

    /// Writes one requested marker or fails to, and reports that or fails to.
    fn write_marker(&mut self) {
        if self.rig.markers.is_empty() {
            return;
        }
        let index = self.random.below(self.rig.markers.len() as u64) as usize;
        let mut markers = self.rig.markers[index].clone();
        self.rig.markers[index].participants = markers.participants.split_off(1);
        self.rig.markers.retain(|markers| !markers.participants.is_empty());
        let is_written = self.random.below(8) > 0;
        if is_written {
            self.written.insert((markers.marker.number.0, markers.participants[0].clone()));
        }
        if self.random.below(10) > 0 {
            self.rig.report(markers, is_written);
        }
    }

    fn check(&mut self) {
        for (key, value) in self.rig.log[self.checked..].iter().filter(|(key, _)| key != NO_OP_KEY) {
            let record =
                TransactionRecord::decode(value.as_ref().expect("nothing expires")).expect("it is valid");
            assert!(key.ends_with(ID.as_bytes()));
            self.check_record(&record);
            self.history.push(record);
        }
        self.checked = self.rig.log.len();
        for markers in &self.rig.markers {
            let is_decided = self.history.iter().rev().any(|record| record.marker() == Some(markers.marker));
            assert!(is_decided, "a marker was sent before its decision was committed");
        }
        for (id, reply) in std::mem::take(&mut self.rig.replies) {
            let request = self.waiting.remove(&id).expect("a request has one response");
            if let Ok(response) = reply {
                self.check_response(request, &response);
            }
        }
    }

    fn check_record(&self, record: &TransactionRecord) {
        let Some(before) = self.history.last() else { return };
        let is_same = record.number == before.number && !record.is_idle();
        if before.is_ending() && is_same {
            assert_eq!(record.marker(), before.marker(), "a decision changed");
        } else if !before.is_idle() && !is_same {
            let has_marker = |it: &Participant| self.written.contains(&(before.number.0, it.clone()));
            assert!(before.is_ending() && before.participants.iter().all(has_marker), "a marker is missing");
        }
        if record.state == TransactionState::Ongoing {
            let mut ends = self.history.iter().filter_map(|record| record.last_end);
            let has_ended = ends.any(|end| end.producer == record.producer && end.cause != EndCause::EndV1);
            assert!(!has_ended, "an ended epoch has an open transaction");
        }
    }

    fn check_response(&mut self, request: Request, response: &Response) {
        let mut history = self.history.iter().rev();
        match (request, response) {
            (Request::Enlist { sender, participants, .. }, Response::Enlisted(number)) => {
                let is_stored = history.any(|record| {
                    (record.producer, record.number, record.state)
                        == (sender.producer, *number, TransactionState::Ongoing)
                        && participants.iter().all(|it| record.participants.contains(it))
                });
                assert!(is_stored, "a participant would get no marker");
            }
            (Request::End { sender, outcome, protocol, .. }, Response::Producer(next)) => {
                let mut ends = history.filter_map(|record| record.last_end);
                let is_real = ends.any(|end| (end.producer, end.outcome) == (sender.producer, outcome));
                assert!(is_real, "the reported outcome is not the real one");
                self.commits += usize::from(outcome == Commit);
                if protocol == V2 {
                    self.adopt(*next);
                }
            }
            (Request::Init { .. }, Response::Producer(next)) => self.adopt(*next),
            (request, response) => {
                assert_matches!((request, response), (Request::Abort { .. }, Response::Done))
            }
        }
    }

    fn adopt(&mut self, producer: ProducerIdentity) {
        assert!(producer.epoch < EPOCH_MAX && self.history.iter().any(|record| record.producer == producer));
        self.producer = producer;
    }

    /// Ends the faults. Every transaction then ends, and a reload changes nothing (redpanda#5163).
    fn heal(&mut self) {
        for _ in 0..4 {
            self.rig.pass(TIMEOUT);
            while !self.rig.in_flight.is_empty() || !self.rig.markers.is_empty() {
                self.rig.commit_all();
                if let Some(markers) = self.rig.markers.pop() {
                    self.written
                        .extend(markers.participants.iter().map(|it| (markers.marker.number.0, it.clone())));
                    self.rig.report(markers, true);
                }
                self.check();
            }
        }
        self.check();
        assert!(self.waiting.is_empty() && self.rig.records().values().all(TransactionRecord::is_idle));
        let before = self.rig.records().clone();
        self.rig.fail_over();
        assert_eq!(*self.rig.records(), before);
    }
}

/// Returns the number of successful commits, and whether a producer used up its epochs.
fn run(seed: u64) -> (usize, bool) {
    let mut rig = Rig::new(TransactionSettings { epoch_max: EPOCH_MAX, ..TransactionSettings::default() });
    rig.call(init(ID, None, 1)).expect("it is initialized");
    let (waiting, history, checked, written, commits) = Default::default();
    let (random, producer, sent) = (SplitMix64::new(seed), identity(1, 0), vec![init(ID, None, 1)]);
    let mut world = World { rig, random, producer, sent, waiting, history, checked, written, commits };
    for _ in 0..600 {
        world.step();
    }
    world.heal();
    (world.commits, world.producer.id != producer.id)
}

#[test]
fn outcomes_and_markers_hold_under_faults() {
    let runs: Vec<_> = (0..SEEDS).map(run).collect();
    let commits: usize = runs.iter().map(|(commits, _)| commits).sum();
    let renewed = runs.iter().filter(|(_, is_renewed)| *is_renewed).count();
    assert!(
        commits > SEEDS as usize && renewed > SEEDS as usize / 2,
        "{commits} commits, {renewed} new producer ids"
    );
}

#[cfg(feature = "mutants")]
#[test]
fn each_mutant_breaks_a_check() {
    use quire_engine::mutant::{self, Mutant};
    for broken in Mutant::TRANSACTION_COORDINATOR_MUTANTS {
        mutant::set(Some(*broken));
        assert!(
            (0..SEEDS).any(|seed| std::panic::catch_unwind(|| run(seed)).is_err()),
            "{broken:?} survives"
        );
    }
    mutant::set(None);
}
