//! Tells the batches of aborted transactions from all others, for brokers and consumers.

use std::collections::BTreeMap;

use crate::batch::BatchHeader;
use crate::ids::{Offset, ProducerId};
use crate::transaction::AbortedTransaction;

/// Aborted transactions of one partition.
#[derive(Debug, Clone, Default)]
pub struct AbortedTransactions {
    /// First offsets, by producer and marker offset.
    first_offsets: BTreeMap<(ProducerId, Offset), Offset>,
}

impl AbortedTransactions {
    /// Adds a transaction, unless it is there already.
    pub fn insert(&mut self, transaction: AbortedTransaction) {
        let AbortedTransaction { producer, first_offset, marker_offset } = transaction;
        self.first_offsets.entry((producer, marker_offset)).or_insert(first_offset);
    }

    /// Returns the number of transactions.
    pub fn len(&self) -> usize {
        self.first_offsets.len()
    }

    /// Whether there are no transactions.
    pub fn is_empty(&self) -> bool {
        self.first_offsets.is_empty()
    }

    /// Returns the aborted transaction that a stored batch belongs to, or whose marker it is.
    pub fn find(&self, batch: &BatchHeader) -> Option<AbortedTransaction> {
        let producer = ProducerId(batch.producer_id.try_into().ok().filter(|_| batch.is_transactional)?);
        let mut ended_later =
            self.first_offsets.range((producer, batch.base_offset)..=(producer, Offset::MAX));
        let (&(_, marker_offset), &first_offset) = ended_later.next()?;
        (first_offset <= batch.base_offset).then_some(AbortedTransaction {
            producer,
            first_offset,
            marker_offset,
        })
    }

    /// Returns the transactions, sorted by first offset.
    pub fn sorted(&self) -> Vec<AbortedTransaction> {
        let listed = self.first_offsets.iter().map(|(&(producer, marker_offset), &first_offset)| {
            AbortedTransaction { producer, first_offset, marker_offset }
        });
        let mut listed: Vec<_> = listed.collect();
        listed.sort_by_key(|transaction| transaction.first_offset);
        listed
    }
}

impl FromIterator<AbortedTransaction> for AbortedTransactions {
    fn from_iter<I: IntoIterator<Item = AbortedTransaction>>(transactions: I) -> AbortedTransactions {
        let mut all = AbortedTransactions::default();
        transactions.into_iter().for_each(|transaction| all.insert(transaction));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Timestamp;
    use crate::batch::{BatchBuilder, Compression, Record};

    fn range(producer: u64, first: u64, marker: u64) -> AbortedTransaction {
        AbortedTransaction {
            producer: ProducerId(producer),
            first_offset: Offset(first),
            marker_offset: Offset(marker),
        }
    }

    fn batch_at(offset: u64, producer_id: i64, is_transactional: bool) -> BatchHeader {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(&Record::default(), Timestamp(1)).expect("it fits");
        let header = BatchHeader::parse(&builder.finish().expect("it fits")).expect("it is valid");
        BatchHeader { base_offset: Offset(offset), producer_id, is_transactional, ..header }
    }

    #[test]
    fn only_the_producers_transactional_batches_within_a_range_are_aborted() {
        let ranges = [range(7, 0, 2), range(8, 1, 9), range(7, 5, 6)];
        let aborted: AbortedTransactions = ranges.into_iter().rev().chain(ranges).collect();
        assert_eq!(aborted.sorted(), ranges);
        let found = |producer, is_transactional| -> Vec<_> {
            (0..12).filter(|at| aborted.find(&batch_at(*at, producer, is_transactional)).is_some()).collect()
        };
        assert_eq!(found(7, true), [0, 1, 2, 5, 6]);
        assert_eq!([found(7, false), found(6, true), found(9, true), found(-1, true)].concat(), [0; 0]);
    }
}
