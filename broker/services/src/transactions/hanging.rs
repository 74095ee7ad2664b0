//! Decides which transactions hang: they are open in a partition or group, and no coordinator will write their marker.
//!
//! The coordinators are asked about each transaction that two checks in a row have seen. A coordinator lists a partition from before the
//! first batch until the marker is committed, so a transaction that is open both before and after its response must be listed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_engine::controller::Image;
use quire_engine::transaction::request::Participant;
use quire_node::findings::Finding;
use quire_node::health_checks::Check;
use quire_protocol::{CollectBTree, Offset, ProducerId, TopicPartition, command, sentence};

/// In how many checks in a row a transaction must be unlisted. One is not enough, because a leader learns late that it was replaced.
const UNLISTED_CHECKS_MIN: u8 = 2;
/// The most transactions that a broker names. It counts the others.
const NAMED_MAX: usize = 100;

/// An open transaction that holds back readers of a partition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionTransaction {
    pub partition: TopicPartition,
    pub write: PendingWrite,
    pub producer: ProducerId,
}

/// The write that waits for a marker. It differs between the transactions of one producer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum PendingWrite {
    Records { first_offset: Offset },
    GroupOffset { group: Arc<str>, transaction_number: u32 },
}

/// The transactions that were open at the last check, and in how many checks in a row each was unlisted.
#[derive(Debug, Default)]
pub(crate) struct HangingCheck(BTreeMap<PartitionTransaction, u8>);

impl PartitionTransaction {
    pub fn group(&self) -> Option<&str> {
        match &self.write {
            PendingWrite::Records { .. } => None,
            PendingWrite::GroupOffset { group, .. } => Some(group),
        }
    }

    /// Returns the entry that a coordinator has for this transaction.
    fn listing(&self) -> (ProducerId, Participant) {
        let participant = match &self.write {
            PendingWrite::Records { .. } => Participant::Partition(self.partition),
            PendingWrite::GroupOffset { group, .. } => Participant::Group(Arc::clone(group)),
        };
        (self.producer, participant)
    }

    fn finding(&self, topic: &str) -> Finding {
        let (partition, producer) = (self.partition.partition, self.producer);
        let (place, detail) = match &self.write {
            PendingWrite::Records { first_offset } => (
                format!("{topic}-{partition}"),
                sentence!(
                    "committed reads stop at offset {first_offset}; abort it in this partition: {}",
                    command!(
                        "transaction abort --topic {} --partition {} --producer-id {}",
                        topic,
                        partition,
                        producer
                    )
                ),
            ),
            PendingWrite::GroupOffset { group, .. } => (
                format!("the offset of group {group:?} for {topic}-{partition}"),
                sentence!(
                    "the group cannot start to read there; stop its members, and keep the last committed offset (without \
                         one, use --to): {}",
                    command!("group reset {} --topic {} --partition {} --shift 0", group, topic, partition)
                ),
            ),
        };
        Finding {
            summary: format!("a transaction of producer {producer} hangs in {place}"),
            detail,
            check: Check::TransactionHanging,
        }
    }
}

impl HangingCheck {
    /// Begins a check. Returns the producers and participants to ask the coordinators about.
    pub(crate) fn begin(&mut self, open: &BTreeSet<PartitionTransaction>) -> Vec<(ProducerId, Participant)> {
        self.0.retain(|transaction, _| open.contains(transaction));
        self.0.keys().map(PartitionTransaction::listing).collect_set().into_iter().collect()
    }

    /// Ends a check, and returns the hanging transactions. `open` is read after the responses. Unless they are complete, an unlisted
    /// transaction keeps its state.
    pub(crate) fn finish(
        &mut self,
        open: &BTreeSet<PartitionTransaction>,
        listed: &BTreeSet<(ProducerId, Participant)>,
        is_complete: bool,
    ) -> Vec<PartitionTransaction> {
        let checks = |it: &PartitionTransaction| match self.0.get(it) {
            Some(checks) if !listed.contains(&it.listing()) => checks.saturating_add(is_complete.into()),
            _ => 0,
        };
        self.0 = open.iter().map(|it| (it.clone(), checks(it))).collect_map();
        self.0
            .iter()
            .filter(|(_, checks)| **checks >= UNLISTED_CHECKS_MIN)
            .map(|(it, _)| it.clone())
            .collect()
    }
}

/// Names the hanging transactions whose topic and group are `visible`, and counts the others.
pub fn findings(
    hanging: &[PartitionTransaction],
    image: &Image,
    visible: impl Fn(&str, Option<&str>) -> bool,
) -> Vec<Finding> {
    let existing: Vec<_> =
        hanging.iter().filter_map(|it| Some((&image.topic(it.partition.topic)?.name, it))).collect();
    let named = existing.iter().filter(|(topic, it)| visible(topic, it.group())).take(NAMED_MAX);
    let mut findings: Vec<_> = named.map(|(topic, it)| it.finding(topic)).collect();
    let others = existing.len() - findings.len();
    findings.extend((others > 0).then(|| Finding {
        summary: "transactions hang that are not named here".to_owned(),
        detail: sentence!(
            "{others} on this broker; an administrator lists them: {}",
            command!("transaction list --topic TOPIC")
        ),
        check: Check::TransactionHanging,
    }));
    findings
}

#[cfg(test)]
mod tests {
    use quire_protocol::{PartitionIndex, TopicId};

    use super::*;

    const PARTITION: TopicPartition =
        TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(2) };
    const PRODUCER: ProducerId = ProducerId(7);

    #[derive(Clone, Copy, PartialEq)]
    enum Reply {
        Listed,
        Unlisted,
        Incomplete,
    }
    use Reply::*;

    /// Runs checks, each with the first offset of the open transaction before and after the reply. Returns which of them report it.
    fn run<const N: usize>(checks: [(u64, Reply, u64); N]) -> [bool; N] {
        let open = |at| {
            [PartitionTransaction {
                partition: PARTITION,
                write: PendingWrite::Records { first_offset: Offset(at) },
                producer: PRODUCER,
            }]
            .into()
        };
        let mut check = HangingCheck::default();
        checks.map(|(before, reply, after)| {
            let listed = check.begin(&open(before)).into_iter().filter(|_| reply == Listed).collect();
            !check.finish(&open(after), &listed, reply != Incomplete).is_empty()
        })
    }

    #[test]
    fn a_transaction_hangs_while_it_is_open_and_unlisted() {
        let unlisted = (5, Unlisted, 5);
        assert_eq!(run([unlisted, unlisted, unlisted, (9, Unlisted, 9)]), [false, false, true, false]);
        assert_eq!(run([unlisted, unlisted, unlisted, (5, Listed, 5)]), [false, false, true, false]);
        assert_eq!(run([(5, Listed, 5); 4]), [false; 4]);
    }

    #[test]
    fn a_transaction_that_ends_during_a_check_does_not_hang() {
        assert_eq!(run([(5, Unlisted, 5), (5, Unlisted, 5), (5, Unlisted, 9), (9, Unlisted, 9)]), [false; 4]);
    }

    #[test]
    fn a_silent_coordinator_neither_starts_nor_ends_a_report() {
        let (unlisted, silent) = ((5, Unlisted, 5), (5, Incomplete, 5));
        assert_eq!(
            run([silent, silent, silent, unlisted, unlisted, silent]),
            [false, false, false, false, true, true]
        );
    }
}
