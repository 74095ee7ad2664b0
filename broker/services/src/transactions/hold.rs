//! Holds back and releases the commits of this broker's coordinators, for a restore point.

use quire_base::tasks::join_all;
use quire_engine::restore_point::PointId;
use quire_engine::transaction::request::{Request, Response};
use quire_protocol::cut::TransactionLinks;
use quire_protocol::{LeaderEpoch, TopicPartition};
use quire_shard::error::Result;

use super::Transactions;

impl Transactions {
    /// Returns once no commit of these coordinators has only some of its markers.
    pub(crate) async fn hold_commits(
        &self,
        point: PointId,
        coordinators: &[(TopicPartition, LeaderEpoch)],
    ) -> Result<()> {
        self.runners.inspect_each(coordinators, |_| ()).await?;
        self.send_to_each(coordinators, Request::HoldCommits(point)).await.map(drop)
    }

    /// Fails unless every hold has lasted until now. Returns the coordinators' links.
    pub(crate) async fn release_commits(
        &self,
        point: PointId,
        coordinators: &[(TopicPartition, LeaderEpoch)],
    ) -> Result<Vec<TransactionLinks>> {
        let responses = self.send_to_each(coordinators, Request::ReleaseCommits(point)).await?;
        let links = responses.into_iter().filter_map(|response| match response {
            Response::Links(links) => Some(links),
            _ => None,
        });
        Ok(links.collect())
    }

    async fn send_to_each(
        &self,
        coordinators: &[(TopicPartition, LeaderEpoch)],
        request: Request,
    ) -> Result<Vec<Response>> {
        let sent: Vec<_> =
            coordinators.iter().map(|(id, _)| self.runners.send_to("", *id, request.clone())).collect();
        Ok(join_all(sent).await.into_iter().collect::<Result<_, _>>()?)
    }
}
