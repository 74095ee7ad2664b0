//! After a restore every transaction is whole or absent, so a bank's accounts add up, and the loop repeats and skips no input.

use std::collections::BTreeMap;
use std::ops::Range;

use quire_protocol::transaction::TransactionOutcome;
use quire_protocol::{CollectBTree, Offset, TopicPartition};

use super::super::invariants::Violation;
use super::batches::Payload;
use super::{AttemptId, Ledger};

/// A committed read of a whole restored partition.
#[derive(Debug)]
pub struct RestoredLog {
    pub offsets: Range<Offset>,
    pub records: Vec<(Offset, Payload)>,
    pub is_compacted: bool,
}

impl Ledger {
    /// Checks the restored partitions, and the loop's restored offset.
    pub fn check_restore(
        &self,
        logs: &BTreeMap<TopicPartition, RestoredLog>,
        position: Offset,
    ) -> Result<(), Violation> {
        if !self.is_complete() {
            return Ok(());
        }
        let wrong = |what: String| {
            Err(Violation::Archive { what: format!("a restore with the loop at {position} {what}") })
        };
        let records = logs
            .values()
            .flat_map(|log| log.records.iter().filter(|(offset, _)| *offset >= log.offsets.start));
        let mut restored = records.filter_map(|(_, payload)| payload.attempt).collect_set();
        for (id, attempt) in (0..).map(AttemptId).zip(&self.attempts) {
            let is_committed = matches!(attempt.outcome, Some((TransactionOutcome::Commit, _)));
            let has_offset = attempt.input.as_ref().map(|(input, _)| input.end <= position);
            if restored.contains(&id) && (!is_committed || has_offset == Some(false)) {
                return wrong(format!("has records of {attempt:?}"));
            }
            restored.extend((is_committed && has_offset == Some(true)).then_some(id));
        }
        for (partition, log) in logs {
            let read = log.records.iter().copied().collect_map();
            let last_of_key =
                log.records.iter().map(|(offset, payload)| (payload.key, *offset)).collect_map();
            for (offset, payload) in
                self.histories.get(partition).into_iter().flat_map(|it| it.records_from(log.offsets.start))
            {
                let is_restored =
                    payload.attempt.map_or(offset < log.offsets.end, |id| restored.contains(&id));
                let is_replaced = log.is_compacted && last_of_key.get(&payload.key) > Some(&offset);
                if is_restored && !is_replaced && read.get(&offset) != Some(&payload) {
                    return wrong(format!(
                        "lacks {payload:?} at {offset} of {partition}, and has {:?}",
                        log.offsets
                    ));
                }
            }
        }
        Ok(())
    }
}
