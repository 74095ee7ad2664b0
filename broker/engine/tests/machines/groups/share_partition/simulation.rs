//! Workers, a leader, its deposed predecessor and the real coordinator. Their requests are lost, delayed and repeated,
//! while the log is compacted and deleted and an operator resets the group. The checks keep one entry for each record.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use quire_engine::group::{Request, Response, ShareRequest, ShareResponse, ShareToken};
use quire_engine::group_config::ShareConfig;
use quire_engine::share::AcknowledgeKind::{Accept, Reject, Release, Renew};
use quire_engine::share::{
    AcknowledgeKind, Acknowledgement, BatchKind, LogBatch, RecordLimit, Revision, ShareMember,
    SharePartition, ShareState,
};
use quire_engine::{SplitMix64, Time};
use quire_protocol::{LeaderEpoch, Offset};

use super::{acknowledgement, batch};
use crate::groups::rig::{GROUP, ResponseWithId, Rig, partition, topics};

const SEEDS: u64 = 40;
const WORKERS: u64 = 3;

type Checked<T = ()> = Result<T, (Invariant, u64)>;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Invariant {
    AcceptedNeverReturns,
    OneHolder,
    EveryRecordEnds,
    NothingAborted,
    RejectedHasLetter,
}

struct World {
    random: SplitMix64,
    rig: Rig,
    config: ShareConfig,
    /// The workers below this number are native members.
    native_workers: u64,
    log: Vec<LogBatch>,
    log_start: u64,
    log_end: u64,
    /// The current leader, then its predecessor.
    leaders: [Leader; 2],
    /// Every request that a leader has sent. Its index is its number.
    sent: Vec<ShareRequest>,
    in_transit: Vec<usize>,
    /// The request's number and the current ledger, for each request id of the coordinator.
    received: BTreeMap<u64, (usize, usize)>,
    responses: Vec<ResponseWithId>,
    /// One for each reset.
    ledgers: Vec<Ledger>,
}

#[derive(Default)]
struct Leader {
    epoch: u32,
    awaited: Option<usize>,
    load: Option<Load>,
}

struct Load {
    /// The coordinator's request id, which orders loads.
    id: u64,
    ledger: usize,
    token: ShareToken,
    partition: SharePartition<u64>,
    /// The worker and the deadline, by offset.
    locks: BTreeMap<u64, (u64, Time)>,
    /// The offsets whose locks have ended without an acknowledgement.
    interrupted: BTreeSet<u64>,
    /// Each worker's unacknowledged offsets, also after their locks have ended.
    work: Vec<(u64, Range<u64>)>,
    waiting: Vec<(Revision, u64, AcknowledgeKind)>,
}

/// The history of each offset since a reset.
#[derive(Debug, Default, PartialEq)]
struct Ledger {
    start: u64,
    /// The latest load that delivered the record.
    delivered: BTreeMap<u64, u64>,
    /// The load under which its acceptance succeeded.
    accepted: BTreeMap<u64, u64>,
    /// Its rejection succeeded.
    rejected: BTreeSet<u64>,
    /// A holder accepted it, with any outcome.
    processed: BTreeSet<u64>,
    /// A holder rejected it, or it was delivered for the last time.
    failed: BTreeSet<u64>,
    letters: BTreeSet<u64>,
}

#[test]
fn every_record_is_accounted_for() {
    let (mut accepted, mut letters, mut resets) = (0, 0, 0);
    for seed in 0..SEEDS {
        let ledgers = simulate(seed).unwrap_or_else(|broken| panic!("seed {seed}: {broken:?}"));
        accepted += ledgers.iter().map(|ledger| ledger.accepted.len()).sum::<usize>();
        letters += ledgers.iter().map(|ledger| ledger.letters.len()).sum::<usize>();
        resets += ledgers.len() - 1;
    }
    assert!(accepted > 2000 && letters > 100 && resets > 10, "{accepted} {letters} {resets}");
    assert_eq!(simulate(0), simulate(0));
}

#[cfg(feature = "mutants")]
#[test]
fn each_mutant_breaks_its_invariant() {
    use quire_engine::mutant::{self, Mutant};

    for (rule, invariant) in [
        (Mutant::AcknowledgedWhenCommitted, Invariant::AcceptedNeverReturns),
        (Mutant::ShareWriteFenced, Invariant::AcceptedNeverReturns),
        (Mutant::AnswerWhenCommitted, Invariant::AcceptedNeverReturns),
        (Mutant::OnlyHolderAcknowledges, Invariant::OneHolder),
        (Mutant::ShareGapsAvailable, Invariant::EveryRecordEnds),
        (Mutant::AbortedNotAcquired, Invariant::NothingAborted),
        (Mutant::LetterBeforeFinished, Invariant::RejectedHasLetter),
    ] {
        mutant::set(Some(rule));
        let is_caught = (0..SEEDS).any(|seed| simulate(seed).is_err_and(|(broken, _)| broken == invariant));
        mutant::set(None);
        assert!(is_caught, "{rule:?} never breaks {invariant:?}");
    }
}

fn simulate(seed: u64) -> Checked<Vec<Ledger>> {
    let mut world = World::new(seed);
    world.reset();
    for _ in 0..1500 {
        world.step()?;
    }
    world.heal()?;
    Ok(world.ledgers)
}

fn check(holds: bool, invariant: Invariant, offset: u64) -> Checked {
    if holds { Ok(()) } else { Err((invariant, offset)) }
}

fn take_any<T>(items: &mut Vec<T>, random: &mut SplitMix64) -> Option<T> {
    (!items.is_empty()).then(|| items.swap_remove(random.below(items.len() as u64) as usize))
}

impl World {
    fn new(seed: u64) -> World {
        let mut random = SplitMix64::new(seed);
        let config = ShareConfig {
            delivery_limit: 2 + random.below(4) as u16,
            locks_max: 5 + random.below(40) as u32,
            dead_letter_topic: random.coin().then(|| "dlq.a".into()),
            ..ShareConfig::default()
        };
        World {
            native_workers: seed % (WORKERS + 1),
            random,
            rig: Rig::with_topics(topics(&[("a", 1)])),
            config,
            log: Vec::new(),
            log_start: 0,
            log_end: 0,
            leaders: [Leader { epoch: 1, ..Leader::default() }, Leader::default()],
            sent: Vec::new(),
            in_transit: Vec::new(),
            received: BTreeMap::new(),
            responses: Vec::new(),
            ledgers: Vec::new(),
        }
    }

    fn step(&mut self) -> Checked {
        let leader = usize::from(self.random.below(5) == 0);
        match self.random.below(100) {
            0..5 => self.produce(),
            5..20 => self.fetch(leader)?,
            20..45 => self.acknowledge(leader, &[Accept, Accept, Accept, Release, Release, Reject, Renew])?,
            45..57 => self.send(leader),
            57..69 => self.deliver_request(),
            69..79 => self.commit_appends(1),
            79..91 => self.deliver_response(),
            91..94 => self.append_letters(leader),
            _ => self.fail(leader),
        }
        self.confirm()
    }

    fn fail(&mut self, leader: usize) {
        match self.random.below(100) {
            0..20 => self.wait(Duration::from_secs(16)),
            20..40 => {
                let worker = self.random.below(WORKERS);
                if let Some(load) = &mut self.leaders[leader].load {
                    load.partition.release_member(&worker);
                    load.interrupted.extend(
                        load.locks
                            .extract_if(.., |_, (holder, _)| *holder == worker)
                            .map(|(offset, _)| offset),
                    );
                }
            }
            40..48 => {
                self.leaders[1] = Leader { epoch: self.leaders[0].epoch + 1, ..Leader::default() };
                self.leaders.swap(0, 1);
            }
            48..56 => {
                // The request times out. It was lost, or it arrives later.
                self.leaders[leader] = Leader { epoch: self.leaders[leader].epoch, ..Leader::default() };
                self.in_transit.retain(|_| self.random.coin());
            }
            56..80 => self.in_transit.extend(self.sent.len().checked_sub(1 + self.random.below(8) as usize)),
            80..90 => self.change_coordinator(),
            90..96 if self.log.len() > 1 => {
                self.log.remove(self.random.below(self.log.len() as u64 - 1) as usize);
            }
            96..99 => self.log_start = self.log_end.min(self.log_start + self.random.below(20)),
            99 => self.reset(),
            _ => {}
        }
    }

    /// Ends the faults, lets the workers accept everything, and accounts for each record.
    fn heal(&mut self) -> Checked {
        self.leaders = [Leader { epoch: self.leaders[0].epoch + 1, ..Leader::default() }, Leader::default()];
        let end = Offset(self.log_end);
        let is_done = |load: &Load| load.partition.start() == end && load.partition.is_stored();
        for round in 0..2000 {
            // Pauses and the stored locks of earlier leaders must end.
            if round % 50 == 0 {
                self.wait(Duration::from_secs(10));
            }
            if self.leaders[0].load.as_ref().is_some_and(is_done) {
                break;
            }
            self.fetch(0)?;
            for _ in 0..5 {
                self.acknowledge(0, &[Accept])?;
            }
            self.append_letters(0);
            self.send(0);
            self.deliver_request();
            self.commit_appends(usize::MAX);
            self.deliver_response();
            self.confirm()?;
        }
        self.change_coordinator();
        self.rig.holds_appends = false;
        let stored = self.rig.describe().shares.remove(0).1.state;
        check(stored == ShareState::at(end), Invariant::EveryRecordEnds, stored.start.0)?;
        let ledger = self.ledgers.last().expect("the run begins with a reset");
        let has_letter = |offset| self.config.dead_letter_topic.is_none() || ledger.letters.contains(&offset);
        let batches = self.log.iter().filter(|batch| batch.kind == BatchKind::Records);
        for offset in
            batches.flat_map(|batch| batch.first.0.max(ledger.start).max(self.log_start)..batch.end.0)
        {
            if !ledger.processed.contains(&offset) {
                check(ledger.failed.contains(&offset), Invariant::EveryRecordEnds, offset)?;
                check(has_letter(offset), Invariant::RejectedHasLetter, offset)?;
            }
        }
        assert!(
            ledger
                .letters
                .iter()
                .all(|offset| ledger.failed.contains(offset) && !ledger.accepted.contains_key(offset))
        );
        ledger
            .rejected
            .iter()
            .try_for_each(|&offset| check(has_letter(offset), Invariant::RejectedHasLetter, offset))
    }

    fn produce(&mut self) {
        let first = self.log_end;
        self.log_end += 1 + self.random.below(6);
        let kind = match self.random.below(10) {
            0 => BatchKind::Aborted,
            1 => BatchKind::Empty,
            _ => BatchKind::Records,
        };
        self.log.push(batch(first..self.log_end, kind));
    }

    fn wait(&mut self, duration: Duration) {
        self.rig.now.time = self.rig.now.time + duration;
        for load in self.leaders.iter_mut().filter_map(|leader| leader.load.as_mut()) {
            load.partition.expire(self.rig.now.time);
            let expired = load.locks.extract_if(.., |_, (_, until)| *until <= self.rig.now.time);
            load.interrupted.extend(expired.map(|(offset, _)| offset));
        }
    }

    fn fetch(&mut self, leader: usize) -> Checked {
        let Some(load) = &mut self.leaders[leader].load else { return Ok(()) };
        let (ledger, now, worker) =
            (&mut self.ledgers[load.ledger], self.rig.now.time, self.random.below(WORKERS));
        let limit = RecordLimit { records: 1 + self.random.below(8), is_exact: self.random.coin() };
        load.partition.on_log_start(Offset(self.log_start));
        load.partition.expire(now);
        let member = ShareMember { id: worker, is_native: worker < self.native_workers };
        let Some(read) = load.partition.next_read(&member, limit.records) else { return Ok(()) };
        let must_wait = load.partition.must_acknowledge_first(&member);
        // A stale read begins before or after the first available record.
        let is_stale = self.random.below(5) == 0;
        let from = if is_stale {
            Offset((read.start.0 + self.random.below(10)).saturating_sub(5))
        } else {
            read.start
        };
        let rest = &self.log[self.log.partition_point(|batch| batch.end <= from)..];
        let batches = &rest[..rest.len().min(1 + self.random.below(4) as usize)];
        let acquired = load.partition.acquire(now, &member, from, batches.iter().copied(), limit);
        let count: u64 = acquired.iter().map(|range| range.end.since(range.first)).sum();
        assert!(!limit.is_exact || count <= limit.records);
        let has_moved =
            count > 0 || load.partition.next_read(&member, 1).is_none_or(|next| next.start > from);
        assert!(
            has_moved || must_wait || is_stale || batches.is_empty(),
            "the leader would repeat this read forever"
        );
        for range in acquired {
            let (attempt, limit) = (range.deliveries - range.lost, self.config.delivery_limit);
            let is_alone = if member.is_native {
                range.lost + 1 == limit
            } else {
                attempt == limit && limit > 2 && load.interrupted.contains(&range.first.0)
            };
            assert!(attempt <= limit && range.lost < limit && (!is_alone || count == 1));
            let is_last = is_alone || attempt == limit;
            load.work.push((worker, range.first.0..range.end.0));
            for offset in range.first.0..range.end.0 {
                let batch = batches.iter().find(|batch| (batch.first.0..batch.end.0).contains(&offset));
                check(
                    batch.is_some_and(|batch| batch.kind == BatchKind::Records),
                    Invariant::NothingAborted,
                    offset,
                )?;
                let earlier = load.locks.insert(offset, (worker, now + self.config.lock_duration));
                check(earlier.is_none(), Invariant::OneHolder, offset)?;
                check(
                    ledger.accepted.get(&offset).is_none_or(|&id| id > load.id),
                    Invariant::AcceptedNeverReturns,
                    offset,
                )?;
                let latest = ledger.delivered.entry(offset).or_default();
                *latest = load.id.max(*latest);
                ledger.failed.extend(is_last.then_some(offset));
            }
        }
        Ok(())
    }

    fn acknowledge(&mut self, leader: usize, kinds: &[AcknowledgeKind]) -> Checked {
        let Some(load) = &mut self.leaders[leader].load else { return Ok(()) };
        let Some((worker, work)) = take_any(&mut load.work, &mut self.random) else { return Ok(()) };
        let (ledger, now) = (&mut self.ledgers[load.ledger], self.rig.now.time);
        let kind = kinds[self.random.below(kinds.len() as u64) as usize];
        let end = work.end.min(work.start + 1 + self.random.below(5));
        let rest = if kind == Renew { work.clone() } else { end..work.end };
        load.work.extend((!rest.is_empty()).then_some((worker, rest)));
        load.partition.on_log_start(Offset(self.log_start));
        let offsets = work.start.max(self.log_start).max(load.partition.start().0)..end;
        let holds =
            offsets.clone().all(|offset| load.locks.get(&offset).is_some_and(|lock| lock.0 == worker));
        let pause =
            Duration::from_secs(if worker < self.native_workers { self.random.below(3) * 10 } else { 0 });
        let result = load.partition.acknowledge(
            now,
            &worker,
            &[Acknowledgement { pause, ..acknowledgement(work.start..end, kind) }],
        );
        check(result.is_ok() == holds, Invariant::OneHolder, work.start)?;
        let Ok(revision) = result else { return Ok(()) };
        for offset in offsets {
            load.locks.remove(&offset);
            load.locks.extend((kind == Renew).then_some((offset, (worker, now + self.config.lock_duration))));
            ledger.processed.extend((kind == Accept).then_some(offset));
            ledger.failed.extend((kind == Reject).then_some(offset));
            load.waiting.push((revision, offset, kind));
        }
        Ok(())
    }

    /// Reports success for the acknowledgements that are committed.
    fn confirm(&mut self) -> Checked {
        for load in self.leaders.iter_mut().filter_map(|leader| leader.load.as_mut()) {
            let ledger = &mut self.ledgers[load.ledger];
            let count = load.waiting.partition_point(|waiting| load.partition.is_committed(waiting.0));
            for (_, offset, kind) in load.waiting.drain(..count) {
                ledger.rejected.extend((kind == Reject).then_some(offset));
                if kind == Accept {
                    check(ledger.delivered[&offset] == load.id, Invariant::AcceptedNeverReturns, offset)?;
                    ledger.accepted.insert(offset, load.id);
                }
            }
        }
        Ok(())
    }

    fn append_letters(&mut self, leader: usize) {
        let Some(load) = &mut self.leaders[leader].load else { return };
        let Some(due) = load.partition.due_letters().next() else { return };
        self.ledgers[load.ledger].letters.extend(due.first.0..due.end.0);
        if self.random.below(5) > 0 {
            load.partition.on_letters_appended(std::slice::from_ref(&due), due.end);
        }
    }

    fn send(&mut self, leader: usize) {
        let (leader, number) = (&mut self.leaders[leader], self.sent.len());
        let (group, partition) = (GROUP.into(), partition("a", 0));
        self.sent.push(match &mut leader.load {
            Some(load) => {
                let Some(state) = load.partition.take_write(self.rig.now.time) else { return };
                let given_up = load.partition.take_given_up();
                ShareRequest::Write {
                    group,
                    partition,
                    token: load.token,
                    sequence: number as u64,
                    state,
                    given_up,
                    deleted: load.partition.take_deleted(),
                    tombstones_to: Offset::ZERO,
                }
            }
            None if leader.awaited.is_some() => return,
            None => ShareRequest::Load {
                group,
                partition,
                leader_epoch: LeaderEpoch(leader.epoch),
                initial: None,
                tombstones_to: Offset::ZERO,
            },
        });
        assert_eq!(leader.awaited.replace(number), None, "one write is in flight");
        self.in_transit.push(number);
    }

    fn deliver_request(&mut self) {
        let Some(number) = take_any(&mut self.in_transit, &mut self.random) else { return };
        let (id, responses) = self.rig.send(Request::Share(self.sent[number].clone()));
        self.received.insert(id, (number, self.ledgers.len() - 1));
        self.responses.extend(responses);
    }

    fn commit_appends(&mut self, count: usize) {
        for _ in 0..count.min(self.rig.held.len()) {
            self.responses.extend(self.rig.commit_next_append());
        }
    }

    fn deliver_response(&mut self) {
        let Some((id, response)) = take_any(&mut self.responses, &mut self.random) else { return };
        let (number, ledger) = self.received[&id];
        let Some(leader) = self.leaders.iter_mut().find(|leader| leader.awaited == Some(number)) else {
            return;
        };
        leader.awaited = None;
        match (response, &mut leader.load) {
            (Ok(Response::Share(ShareResponse::Done)), Some(load)) => load.partition.on_committed(),
            (Ok(Response::Share(ShareResponse::Loaded { state, token, .. })), load) => {
                let partition = SharePartition::new(self.rig.now.time, &state, self.config.clone());
                *load = Some(Load {
                    id,
                    ledger,
                    token,
                    partition,
                    locks: BTreeMap::new(),
                    interrupted: BTreeSet::new(),
                    work: Vec::new(),
                    waiting: Vec::new(),
                });
            }
            (Ok(Response::Share(ShareResponse::Fenced)) | Err(_), load) => *load = None,
            (other, _) => panic!("{other:?}"),
        }
    }

    /// The next coordinator has some of the uncommitted appends. The leaders repeat their requests.
    fn change_coordinator(&mut self) {
        let kept = self.random.below(self.rig.held.len() as u64 + 1) as usize;
        self.rig.log.extend(self.rig.held.drain(..).take(kept).flat_map(|(_, records)| records));
        self.rig.holds_appends = false;
        self.rig.become_leader();
        self.rig.holds_appends = true;
        self.in_transit.extend(self.leaders.iter().filter_map(|leader| leader.awaited));
    }

    /// Resets the group, or deletes it and creates it again. The leaders are not notified.
    fn reset(&mut self) {
        self.rig.holds_appends = false;
        self.commit_appends(usize::MAX);
        if !self.ledgers.is_empty() && self.random.coin() {
            self.rig.request(Request::DeleteGroup { group: GROUP.into() }).expect("the group has no members");
        }
        let start = self.random.below(self.log_end + 1);
        let starts = vec![(partition("a", 0), Offset(start))];
        let reset = ShareRequest::Reset {
            is_partial_undo: false,
            group: GROUP.into(),
            starts,
            epochs: [].into(),
            forget: Vec::new(),
            principal: "".into(),
        };
        self.rig.request(Request::Share(reset)).expect("the group has no members");
        self.rig.holds_appends = true;
        self.ledgers.push(Ledger { start, ..Ledger::default() });
    }
}
