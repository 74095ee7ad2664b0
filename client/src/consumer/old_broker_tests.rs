//! Consuming from older brokers, which know no isolation levels and cannot detect log divergence.

use std::task::Waker;

use quire_protocol::LeaderEpoch;

use super::*;
use crate::metadata::stale_tests::MockCluster;

/// While a cluster is upgraded, members of groups also read from brokers that were not upgraded yet.
#[tokio::test]
async fn old_broker_is_read_without_epoch_check() {
    let mut brokers = MockCluster::new(&[Some(Some(7))]);
    let client = brokers.client();
    let topic = client.metadata().topic("t").await.expect("it is there");
    let id = topic.partition(PartitionIndex(0));
    let reading = ReadOptions {
        memory_bytes: 1 << 20,
        retry_timeout: Duration::from_secs(60),
        rack: None,
        isolation: IsolationLevel::ReadCommitted,
    };
    let mut assigned = AssignedPartitions::new(client, reading);
    let reached = ReadPosition { offset: Offset(5), last_epoch: Some(LeaderEpoch(3)) };
    let (partition, high_watermark) = (PartitionIndex(0), Offset(5));
    assigned.add(&[PartitionToRead {
        topic,
        partition,
        reached,
        high_watermark,
        is_new: false,
        is_chosen: false,
    }]);
    // Versions 3 and 2 are refused.
    assert_eq!(brokers.next_consume_start().await, reached.start());
    assert_eq!(brokers.next_consume_start().await, reached.start());
    assert_eq!(brokers.next_consume_start().await, Start::Offset(Offset(5)));
    // The connection remembers that the broker is an older version.
    assert!(assigned.pause(id) && assigned.resume(id));
    assert_eq!(brokers.next_consume_start().await, Start::Offset(Offset(5)));
    assert!(assigned.poll_next(&mut Context::from_waker(Waker::noop())).is_pending(), "nothing failed");
}
