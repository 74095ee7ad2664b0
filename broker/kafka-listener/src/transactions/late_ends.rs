//! Recognizes an EndTxn request that a client has given up on.
//!
//! In Kafka's first transaction protocol all transactions of a producer share one epoch, so a delayed EndTxn would end the next one
//! (KAFKA-17754). A client repeats such a request on a new connection. The listener therefore remembers the connection of each producer's
//! last EndTxn, and rejects those that arrive on an older one.
//!
//! This narrows the gap and does not close it: the memory is limited, and is not shared with other brokers.

use std::collections::HashMap;
use std::sync::Mutex;

use quire_protocol::batch::ProducerIdentity;
use quire_protocol::limits;
use tokio::time::Instant;

/// The producers that ended transactions, each with the time at which its connection logged in. A producer replaces another one whose id
/// has the same slot.
#[derive(Debug, Default)]
pub(crate) struct TransactionEnds(Mutex<HashMap<u64, (ProducerIdentity, Instant)>>);

impl TransactionEnds {
    /// Whether the producer has ended a transaction of this epoch on a newer connection.
    pub(super) fn is_superseded(&self, producer: ProducerIdentity, connected_at: Instant) -> bool {
        let ends = self.0.lock().expect("the lock is not poisoned");
        ends.get(&slot(producer)).is_some_and(|(last, newest)| *last == producer && *newest > connected_at)
    }

    pub(super) fn record(&self, producer: ProducerIdentity, connected_at: Instant) {
        let mut ends = self.0.lock().expect("the lock is not poisoned");
        let last = ends.entry(slot(producer)).or_insert((producer, connected_at));
        if last.0 != producer || last.1 < connected_at {
            *last = (producer, connected_at);
        }
    }
}

fn slot(producer: ProducerIdentity) -> u64 {
    producer.id.0 % limits::KAFKA_TRANSACTION_ENDS_MAX as u64
}
