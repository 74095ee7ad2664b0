//! Both ends of the request that gives a group's coordinator the offsets of the cut.

use std::collections::BTreeSet;
use std::sync::Arc;

use prost::Message;
use quire_engine::group::{Request, Response};
use quire_protocol::cut::{Cut, GroupCut};
use quire_protocol::rpc::peer::{RestoreOffsetsRequest, RestoreOffsetsResponse, request, response};
use quire_protocol::{ErrorCode, TopicId, limits};

use crate::archive::Archive;
use crate::coordinator::topic::ensure_offsets_topic;
use crate::error::{RequestError, Result};
use crate::peers::{PeerError, failure, request_kind};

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

/// Returns the groups' offsets for these topics, in parts that fit one request.
pub(super) fn split(cut: &Cut, topics: &BTreeSet<TopicId>) -> Vec<(Arc<str>, GroupCut)> {
    let mut parts = Vec::new();
    for (name, GroupCut { owner, is_share, offsets }) in &cut.groups {
        let offsets =
            Vec::from_iter(offsets.clone().into_iter().filter(|(id, _)| topics.contains(&id.topic)));
        for part in offsets.chunks(OFFSETS_PER_REQUEST) {
            parts.push((
                name.clone(),
                GroupCut {
                    owner: owner.clone(),
                    is_share: *is_share,
                    offsets: part.iter().cloned().collect(),
                },
            ));
        }
    }
    parts
}

/// Waits until the offsets are committed. Returns how many exceed a limit.
pub(super) async fn send(archive: &Archive, group: &Arc<str>, part: &GroupCut) -> Result<u32> {
    ensure_offsets_topic(&archive.cluster.metadata).await?;
    let coordinator = archive.coordinators.locate(group)?.leader;
    let cut = Cut { groups: [(group.clone(), part.clone())].into(), ..Cut::default() };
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
