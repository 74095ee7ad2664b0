//! Holds back and releases the commits of this broker's coordinators, for a cut of the archive.

use quire_base::tasks::join_all;
use quire_engine::archive::cut::CutId;
use quire_engine::transaction::request::Request;
use quire_protocol::{LeaderEpoch, TopicPartition};
use quire_shard::error::Result;

use super::Transactions;

impl Transactions {
    /// Returns once no commit of these coordinators has only some of its markers.
    pub(crate) async fn hold_commits(
        &self,
        cut: CutId,
        coordinators: &[(TopicPartition, LeaderEpoch)],
    ) -> Result<()> {
        self.runners.inspect_each(coordinators, |_| ()).await?;
        self.send_to_each(coordinators, Request::HoldCommits(cut)).await
    }

    /// Fails unless every hold has lasted until now.
    pub(crate) async fn release_commits(
        &self,
        cut: CutId,
        coordinators: &[(TopicPartition, LeaderEpoch)],
    ) -> Result<()> {
        self.send_to_each(coordinators, Request::ReleaseCommits(cut)).await
    }

    async fn send_to_each(
        &self,
        coordinators: &[(TopicPartition, LeaderEpoch)],
        request: Request,
    ) -> Result<()> {
        let sent: Vec<_> =
            coordinators.iter().map(|(id, _)| self.runners.send_to("", *id, request.clone())).collect();
        Ok(join_all(sent).await.into_iter().try_for_each(|result| result.map(drop))?)
    }
}
