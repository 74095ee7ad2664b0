//! Messages about a group's losses and unknown starts.

use quire_engine::controller::Image;
use quire_engine::group::description::GroupDescription;
use quire_engine::group::records::{LossCause, Start};
use quire_handlers::caller::Caller;
use quire_handlers::groups;
use quire_protocol::Timestamp;
use quire_protocol::rpc::control;
use quire_shard::error::Result;

use super::groups::{decode_partitions, topic_name};

pub(super) async fn dismiss(
    caller: &Caller,
    request: control::DismissLossesRequest,
) -> Result<control::DismissLossesResponse> {
    let partitions = Vec::from_iter(decode_partitions(&request.partitions)?);
    groups::dismiss_losses(caller, &request.group, partitions, Timestamp(request.until)).await?;
    Ok(control::DismissLossesResponse {})
}

pub(super) fn encode_losses(image: &Image, group: &GroupDescription) -> Vec<control::GroupLoss> {
    let losses = group.losses.iter().map(|(id, loss)| {
        let cause = match loss.cause {
            LossCause::Deleted => control::LossCause::Deleted,
            LossCause::Tombstones => control::LossCause::Tombstones,
            LossCause::Start => control::LossCause::Start,
        };
        control::GroupLoss {
            topic_id: id.topic.as_bytes().to_vec(),
            topic: topic_name(image, id.topic),
            partition: id.partition.0,
            cause: cause.into(),
            from: loss.offsets.start.0,
            to: loss.offsets.end.0,
            records: loss.records,
            at: loss.at.0,
        }
    });
    losses.collect()
}

pub(super) fn encode_unknown_starts(group: &GroupDescription) -> Vec<control::UnknownStart> {
    let starts = group.starts.iter().filter_map(|(id, start)| match start {
        Start::First { .. } => None,
        Start::Unknown { skipped_to, .. } => Some(control::UnknownStart {
            topic_id: id.topic.as_bytes().to_vec(),
            partition: id.partition.0,
            end: skipped_to.0,
        }),
    });
    starts.collect()
}
