//! One round of requests to a source broker, for all the partitions that it leads.

use std::time::Duration;

use quire_engine::mirror::{SourceAnswer, SourceBatches, SourceBounds, SourceQuery};
use quire_node::config::HostPort;
use quire_node::mirror_source::{
    Connection, FetchLimits, OffsetSpec, ResponseError, Source, SourceError, SourcePartition, explain,
};
use quire_protocol::Offset;

/// The wait of a stalled partition's fetches. It is long, because tiered storage can abandon a read when the wait ends.
pub(super) const LONG_FETCH_WAIT: Duration = Duration::from_secs(5);

/// A source broker. The cluster id is part of it, because another cluster can take over the address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SourceBroker {
    pub(super) address: HostPort,
    pub(super) cluster_id: String,
}

/// The queries of a round, by request.
#[derive(Default)]
pub(super) struct Round {
    bounds: Vec<SourcePartition>,
    epochs: Vec<(SourcePartition, i32)>,
    fetches: Vec<(SourcePartition, Offset)>,
}

pub(super) struct RoundResult {
    pub(super) connection: Connection,
    /// In the order of [`SourceQuery`]'s variants, and then in the order of the queries. A quota can leave a fetch unanswered.
    pub(super) answers: Vec<Option<SourceAnswer>>,
    pub(super) is_throttled: bool,
    /// The bytes of records.
    pub(super) bytes: usize,
    /// Whether the source has more records than it sent.
    pub(super) has_more: bool,
}

impl Round {
    /// Adds a query, and returns the position of its request among the three.
    pub(super) fn push(&mut self, partition: SourcePartition, query: SourceQuery) -> usize {
        match query {
            SourceQuery::Bounds => {
                self.bounds.push(partition);
                0
            }
            SourceQuery::EpochEnd(epoch) => {
                self.epochs.push((partition, epoch.0 as i32));
                1
            }
            SourceQuery::Fetch(from) => {
                self.fetches.push((partition, from));
                2
            }
        }
    }

    pub(super) async fn run(
        self,
        mut connection: Connection,
        mut limits: FetchLimits,
    ) -> Result<RoundResult, SourceError> {
        let mut answers = Vec::new();
        if !self.bounds.is_empty() {
            let starts = connection.list_offsets(&self.bounds, OffsetSpec::Earliest).await?;
            let ends = connection.list_offsets(&self.bounds, OffsetSpec::Latest).await?;
            let bounds = starts
                .into_iter()
                .zip(ends)
                .map(|(start, end)| Ok(SourceBounds { start: start?, end: end? }));
            answers.extend(bounds.map(|bounds| bounds.map_or_else(failed, SourceAnswer::Bounds)));
        }
        if !self.epochs.is_empty() {
            answers.extend(connection.epoch_ends(&self.epochs).await?.into_iter().map(|end| match end {
                // Before Kafka 2.3, only brokers may send this request.
                Err(ResponseError::ClusterAuthorizationFailed) => SourceAnswer::EpochEnd(None),
                end => end.map_or_else(failed, SourceAnswer::EpochEnd),
            }));
        }
        if !answers.is_empty() {
            // Those partitions must not wait for the records of others.
            limits.wait = Duration::ZERO;
        }
        let answers = answers.into_iter().map(Some).collect();
        let mut result = RoundResult { connection, answers, is_throttled: false, bytes: 0, has_more: false };
        if !self.fetches.is_empty() {
            result.fetch(&self.fetches, limits).await?;
        }
        Ok(result)
    }
}

impl RoundResult {
    async fn fetch(
        &mut self,
        fetches: &[(SourcePartition, Offset)],
        limits: FetchLimits,
    ) -> Result<(), SourceError> {
        let response = self.connection.fetch(fetches, limits).await?;
        self.bytes = response.partitions.iter().flat_map(|(_, it)| it).map(|it| it.records.len()).sum();
        self.is_throttled = response.is_throttled;
        let (first, is_limited) =
            (self.answers.len(), self.is_throttled || self.bytes > 0 || limits.wait < LONG_FETCH_WAIT);
        let unchanged = SourceAnswer::Fetched { bounds: None, batches: SourceBatches::default(), is_limited };
        self.answers.resize(first + fetches.len(), (!self.is_throttled).then_some(unchanged));
        for (at, fetched) in response.partitions {
            self.answers[first + at] = Some(fetched.map_or_else(failed, |fetched| {
                let bounds = SourceBounds { start: fetched.log_start, end: fetched.high_watermark };
                let batches = SourceBatches::parse(fetched.records.into());
                self.has_more |= batches.end().is_some_and(|end| fetches[at].1 < end && end < bounds.end);
                SourceAnswer::Fetched { bounds: Some(bounds), batches, is_limited }
            }));
        }
        Ok(())
    }
}

impl SourceBroker {
    pub(super) async fn connect(&self, source: &Source) -> Result<Connection, String> {
        let mut connection = source.connect(&self.address).await.map_err(|error| error.to_string())?;
        match connection.cluster_id().await.map_err(|error| error.to_string())? {
            found if found == self.cluster_id => Ok(connection),
            found => {
                Err(format!("{} belongs to the cluster {found}, not to {}", self.address, self.cluster_id))
            }
        }
    }
}

fn failed(error: ResponseError) -> SourceAnswer {
    match error {
        ResponseError::OffsetOutOfRange => SourceAnswer::OutOfRange,
        error => SourceAnswer::Failed(source_error(error)),
    }
}

pub(super) fn source_error(error: ResponseError) -> String {
    format!("at the source, {}", explain(error))
}
