//! Turns the source's offsets into requests to the coordinators.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_engine::group::request::{CopyOffsets, SourceOffset};
use quire_protocol::{Offset, TopicPartition};

/// With the longest metadata, this many offsets still fit into one append and into one user's share of the queue.
const OFFSETS_PER_REQUEST: usize = 512;

pub(super) type OffsetsByGroup<T = SourceOffset> = BTreeMap<Arc<str>, BTreeMap<TopicPartition, T>>;

/// Returns the requests that turn `stored` into `source`. An offset is at most its partition's `limit`, because a consumer beyond the
/// log end would be reset. A partition without a limit is left as it is.
pub(super) fn changed_offsets(
    source: &OffsetsByGroup<Option<SourceOffset>>,
    stored: &OffsetsByGroup,
    limit: impl Fn(TopicPartition) -> Option<Offset>,
) -> Vec<CopyOffsets> {
    let mut requests = Vec::new();
    for (group, offsets) in source {
        let stored = stored.get(group);
        let changed = offsets.iter().filter_map(|(id, offset)| {
            let limit = limit(*id)?;
            let offset = offset.clone().map(|it| SourceOffset { offset: it.offset.min(limit), ..it });
            let is_stored = offset.is_some() && offset.as_ref() == stored.and_then(|stored| stored.get(id));
            (!is_stored).then_some((*id, offset))
        });
        let request = |offsets: &[_]| CopyOffsets {
            group: group.clone(),
            offsets: offsets.to_vec(),
            ..CopyOffsets::default()
        };
        requests.extend(Vec::from_iter(changed).chunks(OFFSETS_PER_REQUEST).map(request));
    }
    requests
}

#[cfg(test)]
mod tests {
    use quire_protocol::{PartitionIndex, TopicId};

    use super::*;

    #[test]
    fn only_changes_are_sent_and_none_lies_beyond_the_copy() {
        let id = TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) };
        let at = |offset| SourceOffset { offset: Offset(offset), metadata: "time".into() };
        let stored = [("billing".into(), [(id, at(5))].into())].into();
        for (source, limit, expected) in [
            (Some(5), Some(9), None),
            (Some(2), Some(9), Some(Some(2))),
            (Some(20), Some(9), Some(Some(9))),
            (Some(20), Some(5), None),
            (Some(7), None, None),
            (None, Some(9), Some(None)),
            (None, None, None),
        ] {
            let source = [("billing".into(), [(id, source.map(at))].into())].into();
            let expected = expected.map(|it| CopyOffsets {
                group: "billing".into(),
                offsets: vec![(id, it.map(at))],
                ..CopyOffsets::default()
            });
            assert_eq!(changed_offsets(&source, &stored, |_| limit.map(Offset)), Vec::from_iter(expected));
        }
    }
}
