//! The one place where the load generator's producers differ by protocol.

use std::pin::Pin;
use std::task::{Context, Poll};

use quire_client::{Chain, Client, Offset, Producer, Record, SendError};
use quire_command::failure::Failure;

use super::layout::Topics;
use crate::kafka::KafkaError;
use crate::kafka::producer::{KafkaDelivery, KafkaProducer};

/// A producer with its own connections.
#[derive(Debug)]
pub enum Sender {
    /// Over Quire's own protocol.
    Native(Client, Producer),
    /// Over Kafka's protocol.
    Kafka(KafkaProducer),
}

/// The future result of a record: its offset and the hash chain up to its batch, if the protocol has a chain.
#[derive(Debug)]
pub enum Delivery {
    /// Over Quire's own protocol.
    Native(quire_client::Delivery),
    /// Over Kafka's protocol.
    Kafka(KafkaDelivery),
}

/// Why a record has failed.
#[derive(Debug, Clone)]
pub enum RecordError {
    /// Over Quire's own protocol.
    Native(SendError),
    /// Over Kafka's protocol.
    Kafka(KafkaError),
}

impl Sender {
    /// Waits for memory, and enqueues a record for the topic with this number. Returns the number of its partition too.
    ///
    /// # Errors
    /// If the producer refuses the record.
    pub async fn enqueue(
        &self,
        topics: &Topics,
        topic: u32,
        record: Record,
    ) -> Result<(u32, Delivery), RecordError> {
        match self {
            Sender::Native(_, producer) => {
                let delivery = producer
                    .enqueue(&topics.names[topic as usize], record)
                    .await
                    .map_err(RecordError::Native)?;
                Ok((topics.lane(topic, delivery.partition()), Delivery::Native(delivery)))
            }
            Sender::Kafka(producer) => {
                let (lane, delivery) = producer.enqueue(topic, record).await.map_err(RecordError::Kafka)?;
                Ok((lane, Delivery::Kafka(delivery)))
            }
        }
    }

    /// Closes the connections. It does not wait for records that are still on their way.
    pub async fn close(self) {
        if let Sender::Native(client, _producer) = self {
            client.close().await;
        }
    }
}

impl Future for Delivery {
    type Output = Result<Option<(Offset, Chain)>, RecordError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            Delivery::Native(delivery) => Pin::new(delivery)
                .poll(context)
                .map_ok(|stored| Some((stored.offset, stored.chain)))
                .map_err(RecordError::Native),
            Delivery::Kafka(delivery) => {
                Pin::new(delivery).poll(context).map_ok(|()| None).map_err(RecordError::Kafka)
            }
        }
    }
}

impl RecordError {
    /// Whether later records may succeed.
    pub fn is_retriable(&self) -> bool {
        matches!(self, RecordError::Native(error) if error.is_retriable())
    }
}

impl From<RecordError> for Failure {
    fn from(error: RecordError) -> Failure {
        match error {
            RecordError::Native(error) => error.into(),
            RecordError::Kafka(error) => error.into(),
        }
    }
}

impl std::fmt::Display for RecordError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            RecordError::Native(error) => error.fmt(f),
            RecordError::Kafka(error) => error.fmt(f),
        }
    }
}
