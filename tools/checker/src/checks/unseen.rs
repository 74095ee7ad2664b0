//! Unseen: a value was acknowledged, but neither it nor any higher offset was ever read.

use super::state::{HistoryState, SendOutcome};
use super::{Check, Findings};

pub(super) struct Unseen;

impl Check for Unseen {
    fn check_at_end(&mut self, state: &HistoryState, found: &mut Findings) {
        for (value, sent) in state.all_sent().filter(|(_, sent)| !sent.is_read) {
            let Some(partition) = state.partition(sent.partition) else { continue };
            if !state.is_committed(sent) || state.may_be_deleted(sent) {
                continue;
            }

            let end = partition.checked_end_offset();
            match sent.outcome {
                SendOutcome::Acknowledged { offset, .. } if offset >= end => found.add(|| {
                    format!("{} offset {offset}: {value} was acknowledged; read up to {end}", sent.partition)
                }),
                SendOutcome::AcknowledgedWithoutOffset => {
                    found.add(|| {
                        format!(
                            "{}: {value} was acknowledged without an offset, and never read",
                            sent.partition
                        )
                    });
                }
                _ => {}
            }
        }
    }
}
