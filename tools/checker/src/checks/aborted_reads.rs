//! Aborted reads: a value was read although its write definitely failed, or its transaction was aborted.

use super::state::{HistoryState, SendOutcome};
use super::{Check, Event, EventContext, Findings};

pub(super) struct AbortedReads;

impl Check for AbortedReads {
    fn observe(&mut self, context: &EventContext, event: &Event, state: &HistoryState, found: &mut Findings) {
        let (value, is_aborted) = match *event {
            // Report the violation only on the first read of the value.
            Event::Read { read, .. } => {
                let sent = state.sent(read.value).filter(|sent| sent.read_at.is_none());
                (read.value, sent.is_some_and(|sent| sent.outcome == SendOutcome::Refused))
            }
            Event::Refused { value } => {
                let sent = state.sent(value).filter(|sent| sent.outcome == SendOutcome::Pending);
                (value, sent.is_some_and(|sent| sent.read_at.is_some()))
            }
            _ => return,
        };
        if is_aborted {
            found.add(|| format!("{value} failed and was read, as operation {} shows", context.index));
        }
    }

    fn check_at_end(&mut self, state: &HistoryState, found: &mut Findings) {
        for (value, sent) in state.all_sent().filter(|(_, sent)| state.is_aborted(sent)) {
            if let Some(offset) = sent.read_at {
                found.add(|| {
                    format!(
                        "{} offset {offset}: {value} was read, and its transaction was aborted",
                        sent.partition
                    )
                });
            }
        }
    }
}
