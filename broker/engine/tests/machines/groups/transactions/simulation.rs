//! A seeded simulation of producers that commit offsets in transactions, each for a partition of its own.
//!
//! Commits and markers are delayed, reordered and repeated. The coordinator loses its leadership with appends in flight, and its log is
//! compacted. A model of the transaction coordinator says which offsets a reader may see.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_engine::group::{CoordinatorError, Request, Response};
use quire_engine::{Random, SplitMix64};
use quire_protocol::transaction::TransactionOutcome;

use super::{Transaction, at, fetch_stable, in_transaction, kafka_commit, marker, transaction};
use crate::groups::rig::{Rig, compact_log, partition, replay_groups, topics};
use crate::groups::world::Coverage;

const PRODUCERS: u32 = 3;
const STEPS: usize = 600;

#[derive(Default)]
struct Producer {
    epoch: u16,
    number: u32,
    /// Whether the group has acknowledged the offset of the current transaction. The offset equals the number.
    is_staged: bool,
    /// The decision, until the group has acknowledged its marker.
    ending: Option<TransactionOutcome>,
    committed: Option<u64>,
}

struct Simulation {
    rig: Rig,
    random: SplitMix64,
    producers: Vec<Producer>,
    network: Vec<Request>,
    coverage: Coverage,
}

pub fn run(seed: u64) -> Result<Coverage, String> {
    let mut world = Simulation {
        rig: Rig::with_topics(topics(&[("a", PRODUCERS)])),
        random: SplitMix64::new(seed),
        producers: (0..PRODUCERS).map(|_| Producer::default()).collect(),
        network: Vec::new(),
        coverage: Coverage::default(),
    };
    for _ in 0..STEPS {
        world.step();
        world.check()?;
    }
    for index in 0..PRODUCERS {
        let outcome = *world.producers[index as usize].ending.get_or_insert(TransactionOutcome::Abort);
        world.deliver(marker(world.transaction(index), outcome));
    }
    for request in std::mem::take(&mut world.network) {
        world.deliver(request);
    }
    world.check()?;
    match fetch_stable(&mut world.rig).1.first() {
        Some(partition) => Err(format!("{partition} is pending after every transaction has ended")),
        None => Ok(world.coverage),
    }
}

impl Simulation {
    fn below(&mut self, bound: usize) -> usize {
        (self.random.next_u64() % bound as u64) as usize
    }

    fn transaction(&self, index: u32) -> Transaction {
        let producer = &self.producers[index as usize];
        transaction(index.into(), producer.epoch, producer.number)
    }

    fn step(&mut self) {
        let millis = self.below(2) as u64;
        self.rig.wait(Duration::from_millis(millis));
        let index = self.below(PRODUCERS as usize) as u32;
        let (current, choice, variant) = (self.transaction(index), self.below(20), self.below(6));
        let producer = &mut self.producers[index as usize];
        match (choice, producer.ending) {
            (0..=7, Some(outcome)) => self.network.push(marker(current, outcome)),
            (0..=5, None) => {
                let commit = kafka_commit(None, at(index, producer.number.into()));
                self.network.push(in_transaction(current, commit, self.rig.now.time));
            }
            (6..=7, None) => {
                let commits = producer.is_staged && variant < 4;
                producer.ending =
                    Some(if commits { TransactionOutcome::Commit } else { TransactionOutcome::Abort });
                producer.epoch += u16::from(variant % 2 == 0);
            }
            _ if self.network.is_empty() => {}
            _ => {
                let at = self.below(self.network.len());
                let request =
                    if variant == 0 { self.network[at].clone() } else { self.network.swap_remove(at) };
                if choice == 8 { self.fail_over(request) } else { self.deliver(request) }
            }
        }
    }

    /// Changes the leader while a request waits for its append, which may or may not reach the log.
    fn fail_over(&mut self, request: Request) {
        self.rig.holds_appends = true;
        self.rig.send(request);
        self.rig.holds_appends = false;
        let held = std::mem::take(&mut self.rig.held);
        if self.below(2) == 0 {
            self.rig.log.extend(held.into_iter().flat_map(|(_, records)| records));
        }
        if self.below(2) == 0 {
            self.rig.log = compact_log(&self.rig.log);
        }
        self.rig.become_leader();
        self.coverage.unknown += 1;
    }

    fn deliver(&mut self, request: Request) {
        match (self.rig.request(request.clone()), request) {
            (Ok(Response::Commit(_)), Request::CommitInTransaction(commit)) => {
                let producer = &mut self.producers[commit.producer.id.0 as usize];
                producer.is_staged |= commit.number.0 == producer.number;
            }
            (Ok(Response::Done), Request::WriteMarker { marker, .. }) => {
                let producer = &mut self.producers[marker.producer.id.0 as usize];
                if marker.number.0 != producer.number {
                    self.coverage.behind += 1;
                    return;
                }
                if marker.outcome == TransactionOutcome::Commit {
                    producer.committed = Some(producer.number.into());
                    self.coverage.committed += 1;
                }
                *producer =
                    Producer { number: producer.number + 1, is_staged: false, ending: None, ..*producer };
            }
            (Err(CoordinatorError::TransactionEnded { .. }), _) => self.coverage.stale += 1,
            (Err(CoordinatorError::FencedProducer { .. }), _) => self.coverage.fenced += 1,
            (Err(CoordinatorError::Loading), _) => self.coverage.not_confirmed += 1,
            other => panic!("{other:?}"),
        }
    }

    fn check(&mut self) -> Result<(), String> {
        let (offsets, unstable): (BTreeMap<_, _>, _) = fetch_stable(&mut self.rig);
        for (index, producer) in (0..).zip(&self.producers) {
            let id = partition("a", index);
            if unstable.contains(&id) {
                continue;
            }
            if producer.is_staged && producer.ending.is_none() {
                return Err(format!("{id} is stable although an open transaction has an offset for it"));
            }
            let is_decided = producer.ending == Some(TransactionOutcome::Commit);
            let expected = if is_decided { Some(producer.number.into()) } else { producer.committed };
            if offsets.get(&id).copied() != expected {
                return Err(format!("{id} has offset {:?}, not {expected:?}", offsets.get(&id)));
            }
            self.coverage.read += 1;
        }
        if !unstable.is_empty() {
            for (id, producer, pending) in self.rig.describe().pending {
                if pending.number.0 != self.producers[producer.0 as usize].number {
                    return Err(format!(
                        "{id} has an offset of transaction {}, which has ended",
                        pending.number
                    ));
                }
            }
        }
        if self.below(20) == 0
            && *self.rig.coordinator().groups() != replay_groups(&self.rig.log, topics(&[("a", PRODUCERS)]))
        {
            return Err("the state differs from a replay of the log".to_owned());
        }
        Ok(())
    }
}
