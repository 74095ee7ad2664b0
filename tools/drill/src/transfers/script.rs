//! The entries and the ending of each transfer. They depend only on the seed.

use std::time::Duration;

use quire_checker::history::{Entry, Value};
use quire_command::random::hash;
use quire_protocol::rng::SplitMix64;

const ACCOUNTS_PER_PARTITION: u32 = 8;
const PAYEES_MAX: u32 = 3;
const AMOUNT_MAX: u32 = 100;
const DELAY_MS_MAX: u32 = 4;
pub(super) const ENTRIES_MEAN: f64 = 3.0;

/// How a producer ends a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Commit,
    /// The producer cancels its commit, and repeats it.
    RepeatCommit,
    /// The producer is dropped during its commit.
    CrashInCommit,
    Abort,
    /// The transaction is dropped, which aborts it in the background.
    DropTransaction,
    /// The producer is dropped without an abort.
    Crash,
    /// A new producer takes over the transactional id, and the old one then tries to commit.
    Replace,
}

/// Each ending with its relative frequency.
const ENDINGS: [(Ending, u32); 7] = [
    (Ending::Commit, 20),
    (Ending::RepeatCommit, 2),
    (Ending::CrashInCommit, 1),
    (Ending::Abort, 4),
    (Ending::DropTransaction, 2),
    (Ending::Crash, 1),
    (Ending::Replace, 2),
];

/// One transfer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Script {
    pub id: Value,
    pub entries: Vec<Entry>,
    pub ending: Ending,
    /// Whether the producer waits for the acknowledgements. Otherwise the ending races with batches in transit.
    pub awaits_acks: bool,
    /// Whether a replaced producer sends its last entry only after it is replaced.
    pub has_late_entry: bool,
    /// How long the transaction stays open after the writes, and how long a commit runs before it is cancelled.
    pub delay: Duration,
}

impl Script {
    /// Draws a transfer among the accounts of at least two partitions.
    pub(super) fn draw(seed: u64, id: Value, partitions: u32) -> Script {
        let mut rng = SplitMix64::new(hash(hash(seed, id.producer.into()), id.counter));
        let mut below = |end: u32| rng.below(end.into()) as u32;
        let accounts = partitions * ACCOUNTS_PER_PARTITION;
        let (payer, stride, payees) = (below(accounts), 1 + below(partitions - 1), 1 + below(PAYEES_MAX));
        let credit = |step| Entry {
            account: (payer + step * stride) % accounts,
            amount: 1 + below(AMOUNT_MAX) as i32,
        };
        let mut entries: Vec<Entry> = (1..=payees).map(credit).collect();
        let total: i32 = entries.iter().map(|entry| entry.amount).sum();
        entries.insert(0, Entry { account: payer, amount: -total });
        let weighted = || ENDINGS.iter().flat_map(|(ending, weight)| (0..*weight).map(|_| *ending));
        // The producers' first transfers cover every ending, so that a short drill does too.
        let is_first = id.counter == 0;
        let ending = match is_first {
            true => ENDINGS[id.producer as usize % ENDINGS.len()].0,
            false => weighted().nth(below(weighted().count() as u32) as usize).unwrap_or(Ending::Commit),
        };
        Script {
            id,
            entries,
            ending,
            awaits_acks: is_first || below(3) > 0,
            has_late_entry: ending == Ending::Replace && below(2) == 0,
            delay: Duration::from_millis(below(DELAY_MS_MAX + 1).into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn transfer_is_balanced_and_spans_partitions(seed: u64, producer: u32, counter: u64, partitions in 2u32..20) {
            let entries = Script::draw(seed, Value { producer, counter }, partitions).entries;
            prop_assert_eq!(entries.iter().map(|entry| entry.amount).sum::<i32>(), 0);
            prop_assert!(entries.iter().all(|entry| entry.amount != 0));
            let accounts: BTreeSet<u32> = entries.iter().map(|entry| entry.account).collect();
            prop_assert_eq!(accounts.len(), entries.len());
            prop_assert_ne!(entries[0].partition(partitions), entries[1].partition(partitions));
        }
    }

    #[test]
    fn every_ending_occurs_first_and_later() {
        let ending = |producer, counter| Script::draw(7, Value { producer, counter }, 8).ending;
        for (wanted, _) in ENDINGS {
            assert!(
                (0..crate::transfers::PRODUCERS).any(|producer| ending(producer, 0) == wanted),
                "{wanted:?}"
            );
            assert!((1..500).any(|counter| ending(0, counter) == wanted), "{wanted:?}");
        }
    }
}
