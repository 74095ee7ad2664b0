//! Which records of a topic are replayed: by key, by header, and by a function of the caller.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quire_protocol::dead_letter::is_reserved_header;

use crate::consumer::ConsumedRecord;
use crate::pool::DeadLetter;

/// Selects records by key and headers. The default matches every record.
#[derive(Debug, Clone, Default)]
pub(super) struct Filter {
    /// A record must have one of these keys, unless this is empty.
    pub keys: Vec<Bytes>,
    /// A record must have each of these headers, with the given value.
    pub headers: Vec<(String, Bytes)>,
    /// The last header of each of these names must contain the text.
    pub header_parts: Vec<(String, String)>,
    /// The player awaits this for each record that meets the other conditions.
    pub predicate: Option<Predicate>,
}

#[derive(Clone)]
pub(super) struct Predicate(pub Arc<dyn Fn(ConsumedRecord) -> BoxFuture<'static, bool> + Send + Sync>);

impl fmt::Debug for Predicate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Predicate")
    }
}

impl Filter {
    pub(super) fn matches_record(&self, record: &ConsumedRecord) -> bool {
        self.has_key(record)
            && self.headers.iter().all(|(name, value)| has_header(record, name, value))
            && self
                .header_parts
                .iter()
                .all(|(name, part)| header_text(record, name).is_some_and(|value| value.contains(part)))
    }

    fn has_key(&self, record: &ConsumedRecord) -> bool {
        self.keys.is_empty() || record.key.as_ref().is_some_and(|key| self.keys.contains(key))
    }
}

fn header_text<'a>(record: &'a ConsumedRecord, name: &str) -> Option<&'a str> {
    if name == DeadLetter::ERROR_HEADER { DeadLetter::error_of(record) } else { record.header_str(name) }
}

/// Header names may repeat; one matching value is enough. Of a dead letter's headers only the last counts, because the others
/// describe an earlier failure.
fn has_header(record: &ConsumedRecord, name: &str, value: &Bytes) -> bool {
    let counted = if is_reserved_header(name) { 1 } else { usize::MAX };
    let newest_first = record.headers.iter().rev().filter(|header| header.key == name);
    newest_first.take(counted).any(|header| header.value.as_ref() == Some(value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;
    use quire_protocol::batch::Header;

    fn test_record(key: Option<&'static str>, headers: &[(&str, Option<&'static str>)]) -> ConsumedRecord {
        let header = |(name, value): &(&str, Option<&'static str>)| Header {
            key: (*name).into(),
            value: value.map(Bytes::from),
        };
        let headers = headers.iter().map(header).collect();
        ConsumedRecord { key: key.map(Bytes::from), headers, ..fixtures::test_record(0, 0) }
    }

    #[test]
    fn empty_filter_matches_everything() {
        assert!(Filter::default().matches_record(&test_record(None, &[])));
    }

    #[test]
    fn one_of_the_keys_is_enough() {
        let filter = Filter { keys: vec!["a".into(), "b".into()], ..Filter::default() };
        for (key, is_wanted) in [(Some("a"), true), (Some("b"), true), (Some("ab"), false), (None, false)] {
            assert_eq!(filter.matches_record(&test_record(key, &[])), is_wanted, "{key:?}");
        }
    }

    #[test]
    fn only_the_last_dead_letter_header_counts() {
        let name = "quire.dead.group";
        let died_twice = test_record(None, &[(name, Some("billing")), (name, Some("retries"))]);
        for (group, is_wanted) in [("billing", false), ("retries", true)] {
            let filter = Filter { headers: vec![(name.into(), group.into())], ..Filter::default() };
            assert_eq!(filter.matches_record(&died_twice), is_wanted, "{group}");
        }
    }

    #[test]
    fn every_header_must_be_there_with_its_value() {
        let headers = vec![("carrier".into(), "UA".into()), ("origin".into(), "EWR".into())];
        let filter = Filter { headers, ..Filter::default() };
        let carrier = ("carrier", Some("UA"));
        for (headers, is_wanted) in [
            (&[carrier, ("origin", Some("EWR"))][..], true),
            (&[("origin", Some("JFK")), carrier, ("origin", Some("EWR"))], true),
            (&[carrier], false),
            (&[carrier, ("origin", None)], false),
            (&[carrier, ("Origin", Some("EWR"))], false),
        ] {
            assert_eq!(filter.matches_record(&test_record(None, headers)), is_wanted, "{headers:?}");
        }
    }
}
