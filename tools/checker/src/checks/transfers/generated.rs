//! Generated histories of transfers: a correct one is clean, and each planted anomaly is reported as exactly that.

use std::time::Duration;

use quire_protocol::rng::SplitMix64;

use super::*;

const SEEDS: u64 = 25;
const TRANSFERS: u64 = 60;
const PARTITIONS: u32 = 4;
const LIVE: Process = Process(100);
const FINAL: Process = Process(200);

/// A correct history, in a form that tests can damage.
struct History {
    rng: SplitMix64,
    actions: Vec<(Process, TransferAction)>,
    transfers: Vec<Generated>,
}

#[derive(Clone)]
struct Generated {
    id: Value,
    outcome: Outcome,
    is_visible: bool,
    reads: Vec<EntryRead>,
}

impl History {
    /// The live reader lags by a different amount in each partition, so it often holds a part of a transfer.
    fn new(seed: u64, count: u64) -> History {
        use Outcome::{Abandoned, Aborted, Committed, Unknown};
        let kinds = [
            (Committed, true),
            (Aborted, false),
            (Unknown, true),
            (Abandoned, false),
            (Unknown, false),
            (Committed, true),
        ];
        let mut history = History { rng: SplitMix64::new(seed), actions: Vec::new(), transfers: Vec::new() };
        let mut unread: Vec<EntryRead> = Vec::new();
        for counter in 0..count {
            let (outcome, is_visible) = kinds[counter as usize % kinds.len()];
            let transfer = history.write(counter, outcome, is_visible);
            unread.extend(transfer.reads.iter().filter(|_| is_visible));
            history.transfers.push(transfer);
            let partition = PartitionIndex(history.rng.below(PARTITIONS.into()) as u32);
            let due = unread.extract_if(.., |read| read.entry.partition(PARTITIONS) == partition);
            history.actions.extend(due.map(|read| read_by(LIVE, read)));
        }
        history.actions.extend(unread.into_iter().map(|read| read_by(LIVE, read)));
        let visible = history.transfers.iter().filter(|transfer| transfer.is_visible);
        history
            .actions
            .extend(visible.flat_map(|transfer| &transfer.reads).map(|read| read_by(FINAL, *read)));
        history.actions.push((LIVE, TransferAction::Finished(Phase::Live)));
        history.actions.push((FINAL, TransferAction::Finished(Phase::Final)));
        history
    }

    fn write(&mut self, counter: u64, outcome: Outcome, is_visible: bool) -> Generated {
        let id = Value { producer: self.rng.below(3) as u32, counter };
        let (payer, amount) = (self.rng.below(20) as u32, 1 + self.rng.below(50) as i32);
        let payees = 1 + self.rng.below(3) as u32;
        let mut entries = vec![Entry { account: payer, amount: -amount * payees as i32 }];
        entries.extend((1..=payees).map(|step| Entry { account: payer + step, amount }));
        let offset = Offset(counter * 10);
        let reads = entries.iter().map(|entry| EntryRead { offset, transfer: id, entry: *entry }).collect();
        let mut actions = vec![TransferAction::Begin(id, entries), TransferAction::Stored(id)];
        if outcome != Outcome::Abandoned && (outcome != Outcome::Aborted || self.rng.coin()) {
            actions.push(TransferAction::Commit(id));
        }
        actions.push(TransferAction::End(id, outcome));
        self.actions.extend(actions.into_iter().map(|action| (Process(id.producer), action)));
        Generated { id, outcome, is_visible, reads }
    }

    fn pick(&mut self, outcome: Outcome, is_visible: bool) -> Generated {
        let is_wanted =
            |transfer: &&Generated| (transfer.outcome, transfer.is_visible) == (outcome, is_visible);
        let wanted: Vec<&Generated> = self.transfers.iter().filter(is_wanted).collect();
        wanted[self.rng.below(wanted.len() as u64) as usize].clone()
    }

    fn position(&self, action: &(Process, TransferAction)) -> usize {
        self.actions.iter().position(|found| found == action).expect("it is in the history")
    }

    fn remove_reads(&mut self, reader: Process, reads: &[EntryRead]) {
        self.actions.retain(|action| reads.iter().all(|read| *action != read_by(reader, *read)));
    }

    fn replace(&mut self, old: &(Process, TransferAction), new: TransferAction) {
        let at = self.position(old);
        self.actions[at].1 = new;
    }

    fn report_as(&mut self, transfer: &Generated, outcome: Outcome) {
        let end = (Process(transfer.id.producer), TransferAction::End(transfer.id, transfer.outcome));
        self.replace(&end, TransferAction::End(transfer.id, outcome));
    }

    fn append(&mut self, action: (Process, TransferAction)) {
        self.actions.insert(self.actions.len() - 2, action);
    }

    /// Checks the history as it would be read from its file.
    fn check(&self) -> TransferReport {
        let operation = |(index, (process, action)): (u64, &(Process, TransferAction))| {
            let (kind, action) = (action.kind(), Action::Transfer(action.clone()));
            let operation =
                Operation { index, time: Duration::from_millis(index), process: *process, kind, action };
            assert_eq!(operation.to_string().parse().as_ref(), Ok(&operation));
            operation
        };
        check_transfers(&(0..).zip(&self.actions).map(operation).collect::<Vec<_>>())
    }
}

fn read_by(reader: Process, read: EntryRead) -> (Process, TransferAction) {
    let phase = if reader == LIVE { Phase::Live } else { Phase::Final };
    (reader, TransferAction::Read(phase, read.entry.partition(PARTITIONS), vec![read]))
}

/// Damages many histories, for the live reader and the final one in turn.
#[track_caller]
fn assert_detected(expected: &[Anomaly], damage: impl Fn(&mut History, Process)) {
    for seed in 0..SEEDS {
        let mut history = History::new(seed, TRANSFERS);
        damage(&mut history, if seed % 2 == 0 { LIVE } else { FINAL });
        let report = history.check();
        assert_eq!(report.anomalies(), expected, "seed {seed}: {report:?}");
        assert!(!report.is_clean() && expected.iter().all(|anomaly| !report.examples(*anomaly).is_empty()));
    }
}

#[test]
fn correct_histories_are_clean_and_counted() {
    for seed in 0..SEEDS {
        let report = History::new(seed, TRANSFERS).check();
        assert!(report.is_clean(), "seed {seed}: {report:?}");
        assert_eq!((report.committed, report.aborted, report.abandoned), (20, 10, 10));
        assert_eq!((report.unknown, report.unknown_committed, report.balance_sum), (20, 10, Some(0)));
    }
}

#[test]
fn part_of_a_committed_or_unknown_transfer_is_torn() {
    for outcome in [Outcome::Committed, Outcome::Unknown] {
        assert_detected(&[Anomaly::Torn, Anomaly::Unbalanced], |history, reader| {
            let transfer = history.pick(outcome, true);
            history.remove_reads(reader, &transfer.reads[..1]);
        });
    }
}

#[test]
fn visible_abort_is_an_aborted_read() {
    for outcome in [Outcome::Aborted, Outcome::Abandoned] {
        assert_detected(&[Anomaly::AbortedRead], |history, _| {
            let transfer = history.pick(Outcome::Committed, true);
            history.report_as(&transfer, outcome);
        });
    }
}

#[test]
fn aborted_read_counts_also_if_only_one_reader_got_one_entry() {
    assert_detected(&[Anomaly::Torn, Anomaly::AbortedRead, Anomaly::Unbalanced], |history, reader| {
        let transfer = history.write(TRANSFERS, Outcome::Aborted, false);
        let finished =
            history.actions.iter().position(|(_, action)| matches!(action, TransferAction::Finished(_)));
        history.actions[finished.expect("readers finish")..].rotate_left(2);
        history.append(read_by(reader, transfer.reads[0]));
    });
}

#[test]
fn read_before_the_commit_request_is_uncommitted() {
    assert_detected(&[Anomaly::UncommittedRead], |history, _| {
        let Generated { id, reads, .. } = history.pick(Outcome::Committed, true);
        let commit = history.position(&(Process(id.producer), TransferAction::Commit(id)));
        let read = history.position(&read_by(LIVE, reads[0]));
        history.actions[commit..=read].rotate_left(1);
    });
}

#[test]
fn transfer_received_twice_is_a_duplicate() {
    for shift in [0, 10 * TRANSFERS] {
        assert_detected(&[Anomaly::Duplicate], |history, reader| {
            for read in history.pick(Outcome::Committed, true).reads {
                history.append(read_by(reader, EntryRead { offset: Offset(read.offset.0 + shift), ..read }));
            }
        });
    }
}

#[test]
fn missing_commit_is_lost() {
    assert_detected(&[Anomaly::LostCommit], |history, reader| {
        let transfer = history.pick(Outcome::Committed, true);
        history.remove_reads(reader, &transfer.reads);
    });
    assert_detected(&[Anomaly::LostCommit], |history, _| {
        let transfer = history.pick(Outcome::Unknown, false);
        history.report_as(&transfer, Outcome::Committed);
    });
}

#[test]
fn readers_must_agree_on_an_unknown_outcome() {
    assert_detected(&[Anomaly::InconsistentOutcome], |history, reader| {
        let transfer = history.pick(Outcome::Unknown, true);
        history.remove_reads(reader, &transfer.reads);
    });
}

#[test]
fn readers_must_agree_on_offsets() {
    assert_detected(&[Anomaly::InconsistentOffset], |history, reader| {
        let read = history.pick(Outcome::Committed, true).reads[0];
        let moved = EntryRead { offset: Offset(read.offset.0 + 1), ..read };
        history.replace(&read_by(reader, read), read_by(reader, moved).1);
    });
}

#[test]
fn late_entry_is_reordered() {
    assert_detected(&[Anomaly::Reordered], |history, reader| {
        let read = history.transfers[0].reads[0];
        history.remove_reads(reader, &[read]);
        history.append(read_by(reader, read));
    });
    // The offsets rise, but the log has a producer's first transfer after its later ones.
    assert_detected(&[Anomaly::Reordered], |history, _| {
        let reads = history.transfers[0].reads.clone();
        for reader in [LIVE, FINAL] {
            history.remove_reads(reader, &reads);
            for read in &reads {
                history.append(read_by(reader, EntryRead { offset: Offset(10 * TRANSFERS), ..*read }));
            }
        }
    });
}

#[test]
fn entry_that_was_not_sent_is_a_phantom() {
    assert_detected(&[Anomaly::Phantom], |history, reader| {
        let entry = Entry { account: 0, amount: 0 };
        history.append(read_by(
            reader,
            EntryRead { offset: Offset(u64::MAX), transfer: Value::unreadable(1), entry },
        ));
    });
    assert_detected(&[Anomaly::Torn, Anomaly::Phantom, Anomaly::Unbalanced], |history, reader| {
        let read = history.pick(Outcome::Committed, true).reads[0];
        let changed = EntryRead { entry: Entry { amount: read.entry.amount + 1, ..read.entry }, ..read };
        history.replace(&read_by(reader, read), read_by(reader, changed).1);
    });
}

#[test]
fn replaced_producer_must_not_commit() {
    assert_detected(&[Anomaly::FencedCommit], |history, _| {
        let id = history.pick(Outcome::Abandoned, false).id;
        history.append((Process(id.producer), TransferAction::End(id, Outcome::Committed)));
    });
}

#[test]
fn open_transaction_is_reported() {
    assert_detected(&[Anomaly::StillOpen], |history, _| {
        history.append((FINAL, TransferAction::StillOpen("partition 1 waits at offset 7".into())));
    });
}

#[test]
fn history_in_which_too_little_happened_is_not_clean() {
    let shortfalls = |count, is_left_out: &dyn Fn(&TransferAction) -> bool| {
        let mut history = History::new(1, count);
        history.actions.retain(|(_, action)| !is_left_out(action));
        let report = history.check();
        assert!(!report.is_clean() && report.anomalies().is_empty(), "{report:?}");
        report.shortfalls
    };
    assert_eq!(shortfalls(29, &|_| false), ["fewer than 10 transfers were committed"]);
    assert_eq!(
        shortfalls(30, &|action| matches!(action, TransferAction::Stored(_))),
        [
            "no transfer was aborted after its entries were stored",
            "no transfer was abandoned after its entries were stored"
        ]
    );
    // A reader that has not finished may lack anything.
    let is_live = |action: &TransferAction| {
        matches!(
            action,
            TransferAction::Finished(Phase::Live) | TransferAction::Read(Phase::Live, PartitionIndex(0), _)
        )
    };
    assert_eq!(shortfalls(30, &is_live), ["no live reader reached the end"]);
    let is_final = |action: &TransferAction| *action == TransferAction::Finished(Phase::Final);
    assert_eq!(shortfalls(30, &is_final), ["the final read did not reach the end"]);
    assert_eq!(check_transfers([]).shortfalls.len(), 5);
}
