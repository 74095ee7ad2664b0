//! Compacted values: a reader of a compacted partition ends with an old value of a key, with a deleted key, or without a key.

use std::collections::BTreeMap;

use quire_protocol::CollectBTree;

use super::state::HistoryState;
use super::{Check, Findings};
use crate::history::{Layout, Value};

pub(super) struct CompactedValues;

impl Check for CompactedValues {
    fn check_at_end(&mut self, state: &HistoryState, found: &mut Findings) {
        for ((process, partition), required) in state.required_reads() {
            if state.layout(*partition) != Layout::Compacted {
                continue;
            }

            let expected =
                last_values(state, state.committed_records(*partition).map(|(read, _)| read.value));
            let actual = last_values(state, required.received.values().copied());
            for key in expected.keys().chain(actual.keys()).collect_set() {
                let (expected, actual) = (expected.get(key), actual.get(key));
                if expected != actual {
                    let name = |value: Option<&Value>| value.map_or("nothing".to_owned(), Value::to_string);
                    found.add(|| {
                        format!(
                            "{partition} key {key}: reader {process} ends with {} for {}",
                            name(actual),
                            name(expected)
                        )
                    });
                }
            }
        }
    }
}

/// Returns the last value of each key. A tombstone deletes its key.
fn last_values(state: &HistoryState, values: impl Iterator<Item = Value>) -> BTreeMap<u64, Value> {
    let mut last = BTreeMap::new();
    for value in values {
        let Some(details) = state.sent(value).map(|sent| sent.details()) else { continue };
        let Some(key) = details.key else { continue };
        if details.is_tombstone {
            last.remove(&key);
        } else {
            last.insert(key, value);
        }
    }
    last
}
