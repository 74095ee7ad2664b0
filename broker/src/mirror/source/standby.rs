//! The requests that only a Quire source serves. Any other source fails them with `UnsupportedVersion`.

use prost::Message;
use quire_kafka::printable;
use quire_kafka::standby::StandbyMessage;
use quire_protocol::cut::SourcePoint;
use quire_protocol::rpc::catalog::standby_request::Body;
use quire_protocol::rpc::catalog::{Promotion, StandbyRequest, StandbyResponse, TopicIds};
use quire_protocol::{ErrorCode, TopicId};

use super::{ResponseError, Source, SourceError};

impl Source {
    /// Returns a restore point of these topics that begins after the call, and its size in bytes.
    pub(crate) async fn restore_point(
        &self,
        topics: &[TopicId],
    ) -> Result<(SourcePoint, usize), SourceError> {
        let sent = self.ask(Body::RestorePoint(encode_ids(topics))).await?.restore_point.unwrap_or_default();
        let bytes = sent.encoded_len();
        let mut point = SourcePoint::from_stored(sent)
            .ok_or_else(|| self.error("its restore point is malformed", None))?;
        point.missing.values_mut().for_each(|why| *why = printable(why));
        Ok((point, bytes))
    }

    /// Returns how far the source had copied those of these topics that are or were mirrors.
    pub(crate) async fn promotions(&self, topics: &[TopicId]) -> Result<Vec<Promotion>, SourceError> {
        Ok(self.ask(Body::Promotions(encode_ids(topics))).await?.promotions)
    }

    /// Returns the user who has a group's records copied into dead letters; empty if the source does not say.
    pub(crate) async fn copy_user(&self, group: &str) -> Result<String, SourceError> {
        match self.ask(Body::CopyUser(group.to_owned())).await {
            Err(error) if error.code() == Some(ResponseError::UnsupportedVersion) => Ok(String::new()),
            result => result.map(|response| printable(&response.copy_user)),
        }
    }

    async fn ask(&self, body: Body) -> Result<StandbyResponse, SourceError> {
        let request = &StandbyMessage(StandbyRequest { body: Some(body) }.encode_to_vec().into());
        let attempt = |at| async move { self.call(&at, &|_| request.clone()).await };
        let StandbyMessage(bytes) = self.try_brokers(attempt).await?;
        let response =
            StandbyResponse::decode(bytes).map_err(|_| self.error("its response is malformed", None))?;
        let Some(code) = response.error else { return Ok(response) };
        let is_unsupported = code == u32::from(ErrorCode::UnsupportedVersion.number());
        Err(self.error(
            &printable(&response.message),
            is_unsupported.then_some(ResponseError::UnsupportedVersion),
        ))
    }
}

fn encode_ids(topics: &[TopicId]) -> TopicIds {
    TopicIds { ids: topics.iter().map(|id| id.0.to_vec()).collect() }
}
