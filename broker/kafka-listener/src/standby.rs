//! QuireStandby, the request of a Quire cluster that mirrors this one.

use std::collections::BTreeSet;

use prost::Message;
use quire_handlers::standby;
use quire_kafka::standby::StandbyMessage;
use quire_protocol::rpc::catalog::standby_request::Body;
use quire_protocol::rpc::catalog::{StandbyRequest, StandbyResponse, TopicIds};
use quire_protocol::{CollectBTree, TopicId, limits};
use quire_shard::error::{RequestError, Result};

use super::client::Client;
use super::outcomes::{ErrorCodes, HasErrors};

/// A decoded id takes more memory than its bytes, so the request's length limits their number.
const REQUEST_BYTES_MAX: usize = limits::PEER_MESSAGE_BYTES_MAX / 4;

pub(super) async fn respond(client: &Client, request: StandbyMessage) -> StandbyMessage {
    let response = dispatch(client, request).await.unwrap_or_else(|error| StandbyResponse {
        error: Some(error.code.number().into()),
        message: error.message.into(),
        ..StandbyResponse::default()
    });
    StandbyMessage(response.encode_to_vec().into())
}

async fn dispatch(client: &Client, StandbyMessage(bytes): StandbyMessage) -> Result<StandbyResponse> {
    let request =
        Some(bytes).filter(|it| it.len() <= REQUEST_BYTES_MAX).and_then(|it| StandbyRequest::decode(it).ok());
    let mut response = StandbyResponse::default();
    match request
        .and_then(|it| it.body)
        .ok_or_else(|| RequestError::invalid("the request is malformed or too long"))?
    {
        Body::RestorePoint(topics) => {
            let standby::ServedPoint { point, has_hidden_groups, linked_topics } =
                standby::restore_point(&client.caller, decode_ids(&topics)).await?;
            response.restore_point = Some(point.to_stored());
            response.has_hidden_groups = Some(has_hidden_groups);
            response.linked_topics =
                linked_topics.into_iter().map(|(name, id)| (name, id.0.to_vec())).collect_map();
        }
        Body::TopicReport(request) => {
            let copied = decode_ids(&request.copied.unwrap_or_default());
            response.topic_report = Some(standby::topic_report(&client.caller, &request.standby_id, &copied));
            standby::note_copies(&client.caller, &request.standby_id, copied).await;
        }
        Body::Promotions(topics) => {
            response.promotions = standby::promotions(&client.caller, decode_ids(&topics))
        }
        Body::UsersFrom(first) => {
            (response.users, response.next_user) = standby::list_users(&client.caller, &first)?
        }
        Body::CopyUser(group) => {
            (response.copy_user, response.automatic_settings) = standby::group_notes(&client.caller, &group)?
        }
    }
    Ok(response)
}

fn decode_ids(topics: &TopicIds) -> BTreeSet<TopicId> {
    topics.ids.iter().filter_map(|id| TopicId::from_slice(id)).collect_set()
}

/// Its errors have Quire's codes, which the metrics of Kafka's do not count.
impl HasErrors for StandbyMessage {
    fn errors(&self) -> ErrorCodes {
        ErrorCodes::default()
    }
}
