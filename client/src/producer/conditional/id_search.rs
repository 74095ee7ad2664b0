//! Looks for the ids of `send_once` in the other partitions that can have their records.
//!
//! A leader checks an id in its own partition. The first send may have gone elsewhere: by another hash, or by an earlier partition count.
//! The topic's stored layout names those partitions, and the leader confirms that layout when it accepts the stream. A topic with one hash
//! and one count has no such partition, and needs no request.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use quire_protocol::key_hash::{KeyHash, KeyHashes};
use quire_protocol::key_layout::Placement;
use quire_protocol::rpc::control::{FindIdsRequest, FoundId, request, response};
use quire_protocol::{Offset, PartitionIndex, limits};

use super::id_queue::IdCall;
use super::placement::{CONCURRENT_LOOKUPS, relied_on};
use crate::client::Client;
use crate::error::Error;
use crate::lookup::leader_requests;
use crate::metadata::TopicMetadata;

/// The hash that places a record without a key by its id. No setting changes it.
pub(in crate::producer) const ID_HASH: KeyHash = KeyHash::Murmur2;

/// The first record of each id that was found.
pub(super) type FoundIds = HashMap<Bytes, (PartitionIndex, Offset)>;

/// The search before one attempt to append to `partition`.
#[derive(Debug)]
pub(super) struct IdSearch {
    topic: Arc<TopicMetadata>,
    partition: PartitionIndex,
    /// The facts on which the search rests.
    pub(super) placement: Placement,
    /// The ids to look for in each other partition.
    lookups: BTreeMap<PartitionIndex, Vec<Bytes>>,
    /// The ids that the search looks for, and after it those that no other partition has.
    ids: HashSet<Bytes>,
}

impl IdSearch {
    /// Plans the search for the oldest calls, as far as they can form one batch. `hash` is the producer's hash for the topic's keys.
    pub(super) fn plan<'a>(
        topic: &Arc<TopicMetadata>,
        partition: PartitionIndex,
        hash: Option<KeyHash>,
        calls: impl Iterator<Item = &'a IdCall>,
        batch_bytes: usize,
    ) -> IdSearch {
        let mut search = IdSearch {
            topic: Arc::clone(topic),
            partition,
            placement: relied_on(topic, hash),
            lookups: BTreeMap::new(),
            ids: HashSet::new(),
        };

        let (mut record_bytes, mut id_bytes) = (0, 0);
        for call in calls.take(limits::NEW_IDS_RECORDS_MAX) {
            for other in search.other_partitions(call) {
                search.lookups.entry(other).or_default().push(call.id.clone());
                search.ids.insert(call.id.clone());
            }
            record_bytes += call.reply.memory;
            id_bytes += call.id.len();
            if record_bytes >= batch_bytes || id_bytes >= limits::REQUEST_INLINE_BYTES_MAX {
                break;
            }
        }
        search
    }

    /// Returns whether the call may join the batch after this search.
    pub(super) fn covers(&self, call: &IdCall) -> bool {
        self.ids.contains(&call.id) || self.other_partitions(call).is_empty()
    }

    /// Asks the leaders of the other partitions.
    pub(super) async fn run(&mut self, client: &Client) -> Result<FoundIds, Error> {
        if self.lookups.is_empty() {
            return Ok(FoundIds::new());
        }

        let (topic, lookups) = (&self.topic, std::mem::take(&mut self.lookups));
        let requests = stream::iter(lookups).map(|(partition, ids)| {
            leader_requests::unless_leader_changes(
                client,
                topic,
                partition,
                find_ids(client, topic, partition, ids),
            )
        });
        // Boxed, because few attempts need this large future.
        let found = Box::pin(requests.buffered(CONCURRENT_LOOKUPS).try_concat()).await?;
        self.exclude(&found);
        Ok(found)
    }

    /// A call with a found id can arrive after the waiting ones were answered. It must not join the batch.
    fn exclude(&mut self, found: &FoundIds) {
        self.ids.retain(|id| !found.contains_key(id));
    }

    fn other_partitions(&self, call: &IdCall) -> Vec<PartitionIndex> {
        let (layout, hashes) = (&self.topic.partitioner, self.placement.hashes);
        // Without an index, the leader refuses the batch with advice.
        if !self.topic.has_key_index || self.topic.partitions() == 1 {
            return Vec::new();
        }

        let earlier_counts = layout.earlier_counts();
        let has_one_place = |key: &Bytes| {
            !key.is_empty()
                && call.hash.map(KeyHashes::from) == Some(hashes)
                && earlier_counts.is_some_and(<[u32]>::is_empty)
        };
        let mut others = match (&call.record.key, earlier_counts) {
            (Some(key), _) if has_one_place(key) => Vec::new(),
            (Some(key), _) => layout.partitions_by(key, hashes),
            (None, Some(counts)) => counts.iter().map(|count| ID_HASH.partition(&call.id, *count)).collect(),
            (None, None) => (0..self.topic.partitions()).map(PartitionIndex).collect(),
        };
        others.retain(|other| *other != self.partition);
        others.sort();
        others.dedup();
        others
    }
}

async fn find_ids(
    client: &Client,
    topic: &TopicMetadata,
    partition: PartitionIndex,
    ids: Vec<Bytes>,
) -> Result<FoundIds, Error> {
    let connection = client.metadata().leader(topic, partition).await?;
    let request = request::Body::FindIds(FindIdsRequest {
        topic_id: topic.id.as_bytes().to_vec(),
        partition: partition.0,
        leader_epoch: topic.leadership(partition).map_or(0, |leadership| leadership.epoch.0),
        ids: ids.iter().map(|id| id.to_vec()).collect(),
    });
    let response::Body::FindIds(response) = connection.rpc("find ids", request).await? else {
        return Err(connection.protocol_error("unexpected response to find ids"));
    };

    let decode = |found: FoundId| match ids.get(found.index as usize) {
        Some(id) => Ok((id.clone(), (partition, Offset(found.offset)))),
        None => Err(connection.protocol_error("it found an id that the request does not have")),
    };
    response.found.into_iter().map(decode).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quire_protocol::batch::Record;
    use tokio::sync::oneshot;
    use tokio::time::Instant;

    use super::*;
    use crate::metadata::tests::led_by;
    use crate::producer::conditional::{ConditionalAppends, IdCallReply};
    use crate::producer::worker::DeliveryState;

    fn call(id: &'static str) -> IdCall {
        let reply = IdCallReply {
            sender: oneshot::channel().0,
            span: None,
            callers: None,
            memory: 1,
            delivered: Arc::new(DeliveryState::new(0)),
            running: ConditionalAppends::default().start(),
        };
        IdCall {
            id: id.into(),
            record: Record::new("key", "value"),
            hash: None,
            timeout: Duration::ZERO,
            deadline: Instant::now(),
            is_in_doubt: false,
            reply,
        }
    }

    #[test]
    fn a_later_call_joins_the_batch_only_if_its_id_was_searched_and_not_found() {
        let mut topic = led_by(1, &[None, None]);
        topic.has_key_index = true;
        let calls = [call("stored"), call("new")];
        let mut search = IdSearch::plan(&Arc::new(topic), PartitionIndex(0), None, calls.iter(), usize::MAX);

        search.exclude(&FoundIds::from([("stored".into(), (PartitionIndex(1), Offset::ZERO))]));
        let covered = ["stored", "new", "unsearched"].map(|id| search.covers(&call(id)));
        assert_eq!(covered, [false, true, false]);
    }
}
