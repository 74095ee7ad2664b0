//! Both ends of the request that gives a group's coordinator the offsets of the cut.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;
use quire_engine::group::{Request, Response};
use quire_peers::coordinator::topic::ensure_offsets_topic;
use quire_peers::peers::{PeerError, failure, request_kind};
use quire_protocol::cut::{Cut, CutOffset, GroupCut};
use quire_protocol::rpc::peer::{RestoreOffsetsRequest, RestoreOffsetsResponse, request, response};
use quire_protocol::{CollectBTree, ErrorCode, PartitionIndex, TopicId, TopicPartition, limits};
use quire_shard::error::{RequestError, Result};

use crate::archive::Archive;

/// With the longest metadata strings, a request fills about half of a coordinator's append.
const OFFSETS_PER_REQUEST: usize = limits::GROUP_APPEND_BYTES / limits::COMMIT_METADATA_BYTES_MAX / 2;

pub(in crate::archive) fn serve(archive: &Arc<Archive>) {
    archive.cluster.peers.register(
        request_kind!(RestoreOffsets),
        Arc::downgrade(archive),
        |archive, _, request| async move {
            let Some(archive) = archive.upgrade() else {
                return failure(ErrorCode::ShuttingDown, "the broker is shutting down");
            };
            match store(&archive, request).await {
                Ok(refused) => response::Body::RestoreOffsets(RestoreOffsetsResponse { refused }),
                Err(error) => failure(error.code, error.message),
            }
        },
    );
}

/// Returns the groups' offsets for these topics, in parts that fit one request. `topics` has their partition counts.
pub(super) fn split(cut: &Cut, topics: &BTreeMap<TopicId, u32>) -> Vec<(Arc<str>, GroupCut)> {
    let mut parts = Vec::new();
    for (name, GroupCut { owner, is_share, offsets }) in &cut.groups {
        let mut offsets = offsets.clone();
        offsets.retain(|id, _| topics.contains_key(&id.topic));
        if *is_share {
            fit_share_starts(&mut offsets, cut, topics);
        }
        let offsets = Vec::from_iter(offsets);
        for part in offsets.chunks(OFFSETS_PER_REQUEST) {
            parts.push((
                name.clone(),
                GroupCut {
                    owner: owner.clone(),
                    is_share: *is_share,
                    offsets: part.iter().cloned().collect_map(),
                },
            ));
        }
    }
    parts
}

/// Keeps a share group from skipping the records that arrive between the restore and its first fetch.
fn fit_share_starts(
    starts: &mut BTreeMap<TopicPartition, CutOffset>,
    cut: &Cut,
    topics: &BTreeMap<TopicId, u32>,
) {
    for topic in starts.keys().map(|id| id.topic).collect_set() {
        for partition in (0..topics[&topic]).map(PartitionIndex) {
            let id = TopicPartition { topic, partition };
            match cut.partitions.get(&id) {
                // The group is ahead of the archive if the topic's uploads were stopped.
                Some(restored) => {
                    starts.entry(id).and_modify(|start| start.offset = start.offset.min(restored.end));
                }
                // The partition was added after the cut.
                None => {
                    starts.insert(id, CutOffset::default());
                }
            }
        }
    }
}

/// Waits until the offsets are committed. Returns how many exceed a limit.
pub(super) async fn send(archive: &Archive, group: &Arc<str>, part: &GroupCut) -> Result<u32> {
    ensure_offsets_topic(&archive.cluster.metadata).await?;
    let coordinator = archive.coordinators.locate(group)?.leader;
    let cut = Cut { groups: [(group.clone(), part.clone())].collect_map(), ..Cut::default() };
    let request =
        request::Body::RestoreOffsets(RestoreOffsetsRequest { cut: cut.to_stored().encode_to_vec().into() });
    match archive.cluster.peers.call_for_clients(coordinator, request, limits::GROUP_RESPONSE_TIME_MAX).await
    {
        Ok(response::Body::RestoreOffsets(response)) => Ok(response.refused),
        Ok(_) => Err(RequestError::new(
            ErrorCode::Internal,
            format!("broker {coordinator} sent the response to another request"),
        )),
        Err(PeerError::Failed { code, message, .. }) => Err(RequestError::new(code, message)),
        Err(error) => Err(RequestError::unavailable(&error.to_string())),
    }
}

async fn store(archive: &Archive, request: RestoreOffsetsRequest) -> Result<u32> {
    let cut = Message::decode(request.cut).ok().and_then(Cut::from_stored);
    let mut count = 0;
    for (group, cut) in cut.ok_or_else(|| RequestError::invalid("the restored offsets are malformed"))?.groups
    {
        let request = Request::RestoreOffsets { group: group.clone(), cut };
        if let Response::OffsetsCopied { refused } = archive.coordinators.send("", &group, request).await? {
            count += refused.len() as u32;
        }
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use quire_protocol::Offset;
    use quire_protocol::cut::PartitionCut;

    use super::*;

    #[test]
    fn a_share_group_starts_within_every_restored_partition() {
        let topic = TopicId([1; 16]);
        let id = |index| TopicPartition { topic, partition: PartitionIndex(index) };
        let at = |offset| CutOffset { offset: Offset(offset), ..CutOffset::default() };
        let restored = |is_share| {
            let group = GroupCut { owner: None, is_share, offsets: [(id(0), at(3)), (id(1), at(9))].into() };
            let ends = [0, 1].map(|index| (id(index), PartitionCut { end: Offset(5), open: Vec::new() }));
            let cut = Cut { partitions: ends.into(), groups: [("g".into(), group)].into(), ..Cut::default() };
            let (_, part) = split(&cut, &[(topic, 3)].into()).remove(0);
            Vec::from_iter(part.offsets.into_values().map(|it| it.offset.0))
        };
        assert_eq!(restored(true), [3, 5, 0]);
        assert_eq!(restored(false), [3, 9]);
    }
}
