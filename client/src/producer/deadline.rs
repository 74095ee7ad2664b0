//! [`Producer::send_within`]: a send with a deadline of its own.

use std::time::Duration;

use quire_protocol::PartitionIndex;
use quire_protocol::batch::Record;
use quire_protocol::sync::lock;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Producer, ProducerInner, RecordMetadata, SendError};
use crate::error::Error;

/// How often a call checks whether an outage has ended.
const OUTAGE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

impl Producer {
    /// As [`Producer::send`], but does not linger, and returns after `timeout` at the latest.
    ///
    /// ```no_run
    /// # async fn status(producer: quire_client::Producer, record: quire_client::Record) -> u16 {
    /// match producer.send_within("orders", record, std::time::Duration::from_secs(1)).await {
    ///     Ok(_) => 201,
    ///     Err(error) if error.is_outcome_unknown() => 504, // the record may be stored, now or later
    ///     Err(error) if error.is_retriable() => 503,
    ///     Err(_) => 500,
    /// }
    /// # }
    /// ```
    ///
    /// A record cannot leave its batch, so the producer retries an enqueued record until the delivery timeout, and its outcome is unknown.
    /// Once the client has noticed that no broker is reachable, a call enqueues nothing until a broker is back.
    ///
    /// # Errors
    /// As [`Producer::send`].
    pub async fn send_within(
        &self,
        topic: &str,
        record: Record,
        timeout: Duration,
    ) -> Result<RecordMetadata, SendError> {
        let (shared, deadline) = (&self.shared, Instant::now() + crate::time::clock::bounded(timeout));
        shared.client.start_probing();
        let enqueuing = async {
            while shared.client.outage().is_some() {
                sleep(OUTAGE_CHECK_INTERVAL).await;
            }
            self.enqueue(topic, record).await
        };
        let Ok(enqueued) = timeout_at(deadline, enqueuing).await else {
            shared.delivered.counters.add_failed(1);
            let cause = shared.client.outage().or_else(|| shared.lookup_error.latest());
            return Err(SendError::timed_out(timeout, cause));
        };

        let delivery = enqueued?;
        let partition = delivery.partition();
        if !shared.options.linger.is_zero() {
            shared.seal_all();
        }
        timeout_at(deadline, delivery).await.unwrap_or_else(|_| {
            Err(SendError::timed_out(timeout, shared.obstacle_of(topic, partition)).with_unknown_outcome())
        })
    }
}

impl ProducerInner {
    fn obstacle_of(&self, topic: &str, partition: PartitionIndex) -> Option<Error> {
        let topic = self.known_topic(topic)?;
        let obstacle = lock(&topic.queues.get(partition.0 as usize)?.obstacle);
        obstacle.as_ref().map(|obstacle| obstacle.error.clone())
    }
}
