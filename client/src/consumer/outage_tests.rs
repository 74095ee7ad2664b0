//! Consuming from a broker that accepts streams, but cannot read their records.

use super::*;
use crate::metadata::stale_tests::{MockCluster, UNAVAILABLE_OFFSET};
use crate::{Backoff, ClientConfig};

/// Each stream outlasted the longest backoff, which counted as a success. So a silent bucket blocked the consumer forever.
#[tokio::test]
async fn streams_that_wait_for_the_archive_use_up_the_retry_timeout() {
    let backoff = Backoff { first: Duration::from_millis(1), longest: Duration::from_millis(1) };
    let brokers =
        MockCluster::with_config(&[Some(Some(7))], ClientConfig { backoff, ..ClientConfig::default() });
    let client = brokers.client();
    let topic = client.metadata().topic("t").await.expect("it is there");
    let reading = ReadOptions {
        memory_bytes: 1 << 20,
        retry_timeout: Duration::from_millis(200),
        rack: None,
        isolation: IsolationLevel::ReadCommitted,
    };
    let mut assigned = AssignedPartitions::new(client, reading);
    let reached = ReadPosition { offset: UNAVAILABLE_OFFSET, last_epoch: None };
    let (partition, high_watermark) = (PartitionIndex(0), Offset::MAX);
    assigned.add(&[PartitionToRead {
        topic,
        partition,
        reached,
        high_watermark,
        is_new: false,
        is_chosen: false,
    }]);
    let next = std::future::poll_fn(|context| assigned.poll_next(context));
    let next = tokio::time::timeout(Duration::from_secs(30), next).await.expect("the consumer gives up");
    let error = next.expect_err("there is no record");
    assert!(error.to_string().contains("no archive"), "{error}");
}
