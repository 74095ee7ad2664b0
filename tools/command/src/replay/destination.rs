//! The requests that a conditional copy makes to the partitions of its destination.

use std::ops::Range;

use quire_client::{
    Client, Condition, ConsumeError, ConsumedRecord, Error, ErrorCode, IsolationLevel, Offset,
    PartitionIndex, Producer, Record, SendError, SendIfError,
};

/// A topic that takes copies. Tests have their own, which decides the order of racing appends.
pub(super) trait Destination {
    /// Appends the records if the partition ends at `end`. Fails if the topic has grown since the run's start.
    async fn append_at(
        &self,
        partition: PartitionIndex,
        end: Offset,
        records: Vec<Record>,
    ) -> Result<Attempt, SendError>;

    /// Appends the records without a condition, and returns their offsets.
    async fn append(&self, partition: PartitionIndex, records: Vec<Record>)
    -> Result<Vec<Offset>, SendError>;

    /// Reads the records that the partition still has in this range.
    async fn read(
        &self,
        partition: PartitionIndex,
        offsets: Range<Offset>,
        on_record: impl FnMut(&ConsumedRecord),
    ) -> Result<(), SendError>;

    /// Returns once the leader has confirmed the run's partition count, and has committed the batches that it had received.
    ///
    /// A leader does both before it reports a conflict, so this sends a record under a condition that never holds.
    async fn confirm_partition_count(&self, partition: PartitionIndex) -> Result<(), SendError> {
        self.append_at(partition, Offset::MAX, vec![Record::default()]).await.map(drop)
    }
}

/// The result of a conditional append.
pub(super) enum Attempt {
    Appended,
    /// The partition ends at this offset.
    Conflict(Offset),
}

/// A topic of a cluster, and the producer for one compression.
pub(super) struct TopicDestination {
    pub(super) client: Client,
    pub(super) topic: String,
    /// The count by which the run chooses partitions.
    pub(super) partitions: u32,
    pub(super) producer: Producer,
}

impl Destination for TopicDestination {
    async fn append_at(
        &self,
        partition: PartitionIndex,
        end: Offset,
        records: Vec<Record>,
    ) -> Result<Attempt, SendError> {
        let condition = Condition::end_offset(partition, end).with_partition_count(self.partitions);
        match self.producer.send_if(&self.topic, records, condition).await {
            Ok(_) => Ok(Attempt::Appended),
            Err(SendIfError::Conflict { current, .. }) => Ok(Attempt::Conflict(current.unwrap_or_default())),
            Err(SendIfError::Send(error) | SendIfError::OutcomeUnknown { cause: error, .. }) => {
                if error.code() != Some(ErrorCode::InvalidPartitionCount) {
                    return Err(error);
                }
                // The advice for that code is about changing a topic.
                let why = format!("\"{}\" has more partitions than at the start of the replay", self.topic);
                Err(Error::InvalidRequest(why).into())
            }
            Err(error) => Err(Error::InvalidRequest(error.to_string()).into()),
        }
    }

    async fn append(
        &self,
        partition: PartitionIndex,
        records: Vec<Record>,
    ) -> Result<Vec<Offset>, SendError> {
        let mut deliveries = Vec::new();
        for record in records {
            deliveries.push(self.producer.enqueue_to(&self.topic, partition, record).await?);
        }
        let mut offsets = Vec::new();
        for delivery in deliveries {
            offsets.push(delivery.await?.offset);
        }
        Ok(offsets)
    }

    async fn read(
        &self,
        partition: PartitionIndex,
        offsets: Range<Offset>,
        mut on_record: impl FnMut(&ConsumedRecord),
    ) -> Result<(), SendError> {
        let consumer = self.client.consumer().topic(&self.topic).partitions([partition]);
        let consumer =
            consumer.start_offsets([(partition, offsets.start)]).end_offsets([(partition, offsets.end)]);
        let consumer = consumer.isolation_level(IsolationLevel::ReadUncommitted);
        let mut consumer = consumer.build().await.map_err(read_error)?;
        // A copy that retention has deleted is no copy any more.
        while let Some(error) = consumer.take_start_error() {
            consumer.recover(error).map_err(read_error)?;
        }
        while let Some(record) = consumer.try_next().await.map_err(read_error)? {
            on_record(&record);
        }
        Ok(())
    }
}

fn read_error(error: ConsumeError) -> SendError {
    Error::from(error).into()
}
