//! Topics that were deleted: the producer ends their workers and frees their queues.

use std::sync::{Arc, Weak};
use std::time::Duration;

use quire_protocol::ErrorCode;
use quire_protocol::sync::lock;

use super::{ProducerInner, SendError};
use crate::client::Client;

/// The shortest pause between checks for deleted topics, so that a client that caches no metadata does not send requests constantly.
const SWEEP_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Looks up the producer's topics whenever their metadata is old. A topic without new records is looked up nowhere else.
pub(super) async fn sweep_deleted_topics(producer: Weak<ProducerInner>, client: Client) {
    loop {
        tokio::time::sleep(client.brokers().config().metadata_age_max.max(SWEEP_INTERVAL_MIN)).await;
        let Some(topics) = producer.upgrade().map(|producer| producer.topics.load_full()) else { return };
        for name in topics.iter().map(|topic| &topic.metadata.name) {
            if let Err(error) = client.metadata().topic(name).await
                && error.code() == Some(ErrorCode::UnknownTopic)
                && let Some(producer) = producer.upgrade()
            {
                forget_topic(&producer, name, &error.into());
            }
        }
    }
}

/// Removes a topic, unless a record still waits for its outcome: a flush must see that one.
fn forget_topic(producer: &ProducerInner, name: &str, why: &SendError) {
    let _updating = lock(&producer.updating);
    let Some(topic) = producer.known_topic(name) else { return };
    let mut accumulators: Vec<_> = topic.queues.iter().map(|queue| lock(&queue.accumulator)).collect();
    if !accumulators.iter().all(|accumulator| accumulator.is_all_completed()) {
        return;
    }
    // A transaction cannot change its producer id as below, so its topics stay until it has ended.
    let open = producer.options.transactional.as_ref().map(|identity| identity.producer());
    if open.is_some() && topic.queues.iter().any(|queue| *lock(&queue.last_transaction) == open) {
        return;
    }
    // New workers start at sequence 0. If the topic exists after all, its leaders would drop those batches as
    // duplicates under the old producer id.
    producer.ids.store(Arc::default());
    producer.hashes.forget(name);
    let mut topics = producer.topics.load().to_vec();
    topics.retain(|other| !Arc::ptr_eq(other, &topic));
    producer.topics.store(Arc::new(topics));
    accumulators.iter_mut().for_each(|accumulator| accumulator.reject_new_records(why));
    topic.queues.iter().for_each(|queue| queue.abort());
}

#[cfg(test)]
mod tests {
    use quire_protocol::batch::ProducerIdentity;
    use quire_protocol::{ProducerEpoch, ProducerId};

    use super::*;
    use crate::metadata::tests::led_by;
    use crate::producer::TransactionalIdentity;

    /// If a stale broker had reported the deletion, the transaction would commit without its next batches.
    #[tokio::test]
    async fn a_topic_of_the_open_transaction_is_forgotten_only_after_it() {
        let in_epoch = |epoch| ProducerIdentity { id: ProducerId(1), epoch: ProducerEpoch(epoch) };
        let identity = Arc::new(TransactionalIdentity::new("bank".into(), in_epoch(0)));
        let producer = Client::unconnected().producer().build_transactional(Arc::clone(&identity));
        let topic = producer.shared.update_topic(Arc::new(led_by(7, &[None])));
        *lock(&topic.queues[0].last_transaction) = Some(in_epoch(0));
        let is_kept = || {
            forget_topic(&producer.shared, &topic.metadata.name, &SendError::Closed);
            producer.shared.known_topic(&topic.metadata.name).is_some()
        };
        assert!(is_kept());
        identity.advance(in_epoch(1));
        assert!(!is_kept());
    }
}
