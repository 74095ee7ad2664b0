//! Inexact copies: an exactly-once job has copied a record of its input twice, or never.

use std::collections::BTreeMap;

use quire_protocol::TopicId;

use super::state::HistoryState;
use super::{Check, Event, EventContext, Findings};
use crate::history::{ApplicationAction, Value};

#[derive(Default)]
pub(super) struct InexactCopies {
    /// Each job's input and output.
    jobs: Vec<(TopicId, TopicId)>,
}

impl Check for InexactCopies {
    fn observe(&mut self, _: &EventContext, event: &Event, _: &HistoryState, _: &mut Findings) {
        if let Event::Application(ApplicationAction::MustCopy { from, to }) = *event {
            self.jobs.push((from, to));
        }
    }

    fn check_at_end(&mut self, state: &HistoryState, found: &mut Findings) {
        for (input, output) in &self.jobs {
            let mut copies = BTreeMap::<Value, u32>::new();
            for (value, sent) in state.all_sent().filter(|(_, sent)| sent.is_read_finally) {
                if sent.partition.topic == *input {
                    copies.entry(*value).or_default();
                } else if let Some(source) = sent.details().source
                    && sent.partition.topic == *output
                {
                    *copies.entry(source).or_default() += 1;
                }
            }
            for (source, count) in copies.into_iter().filter(|(_, count)| *count != 1) {
                found.add(|| format!("{output} has {count} copies of {source}"));
            }
        }
    }
}
