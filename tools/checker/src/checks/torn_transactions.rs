//! Torn transactions: the final read has a record of a transaction, and lacks another one.

use quire_protocol::CollectBTree;

use super::state::HistoryState;
use super::{Check, Findings};

pub(super) struct TornTransactions;

impl Check for TornTransactions {
    fn check_at_end(&mut self, state: &HistoryState, found: &mut Findings) {
        let stored = state.all_sent().filter(|(_, sent)| sent.is_read_finally);
        let visible = stored.filter_map(|(_, sent)| sent.details().transaction).collect_set();
        for (value, sent) in state.all_sent() {
            let Some(transaction) = sent.details().transaction else { continue };
            if visible.contains(&transaction) && !sent.is_read_finally && !state.may_be_deleted(sent) {
                found.add(|| {
                    format!("{} lacks {value}, although transaction {transaction} is visible", sent.partition)
                });
            }
        }
    }
}
