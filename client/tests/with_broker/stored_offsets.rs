//! Groups whose start offsets come from the application's own database.

use std::assert_matches;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use quire_client::{Attempt, ConsumeError, GroupConsumerBuilder, Offset};
use quire_testing::TestBroker;
use tokio::time::timeout;

use crate::support::TIMEOUT;
use crate::workers::{committed_records, group, produce_keys};

async fn start_with_ten_records() -> TestBroker {
    let rig = TestBroker::with_topic("t", 1).await;
    produce_keys(rig.client(), 0..10).await;
    rig
}

fn starting_at(rig: &TestBroker, stored: Option<u64>) -> GroupConsumerBuilder {
    group(rig.client()).start_offsets(async move |_| Ok::<_, Infallible>(stored.map(Offset)))
}

async fn first_offset(member: GroupConsumerBuilder) -> Result<u64, ConsumeError> {
    let mut member = member.start().await.expect("it starts");
    let next = timeout(TIMEOUT, member.next()).await.expect("in time");
    member.leave().await.expect("it leaves");
    Ok(next?.offset.0)
}

#[tokio::test]
async fn stored_offset_replaces_the_committed_one_in_both_directions() {
    let rig = start_with_ten_records().await;
    for (stored, expected) in [(None, 0), (Some(7), 7), (Some(3), 3), (None, 3)] {
        assert_eq!(first_offset(starting_at(&rig, stored)).await, Ok(expected));
        assert_eq!(committed_records(rig.client()).await, expected);
    }

    let beyond = first_offset(starting_at(&rig, Some(11))).await.expect_err("the log ends at 10");
    assert!(beyond.is_fatal() && beyond.to_string().contains("stored offset to 10"), "{beyond}");
}

#[tokio::test]
async fn failed_lookup_is_repeated_until_the_retry_timeout() {
    let rig = start_with_ten_records().await;
    let failing = |failures| {
        let calls = Arc::new(AtomicU32::new(0));
        group(rig.client()).start_offsets(async move |_| {
            match calls.fetch_add(1, Ordering::SeqCst) < failures {
                true => Err("the database is down"),
                false => Ok(Some(Offset(4))),
            }
        })
    };
    assert_eq!(first_offset(failing(2)).await, Ok(4));

    let error =
        first_offset(failing(u32::MAX).retry_timeout(Duration::from_secs(1))).await.expect_err("no offset");
    assert!(error.is_fatal() && error.to_string().contains("the database is down"), "{error}");
}

#[tokio::test]
async fn pool_refuses_stored_offsets() {
    let rig = start_with_ten_records().await;
    let started = starting_at(&rig, Some(6)).workers(2).start(async |_: Attempt| Ok(())).await;
    assert!(started.is_err_and(|error| error.to_string().contains("out of order")));
}

#[tokio::test]
async fn group_refuses_the_offsets_of_a_plain_consumer() {
    let rig = start_with_ten_records().await;
    let plain = rig.client().consumer().topic("t").start_offsets([(crate::support::partition(0), Offset(3))]);
    assert_matches!(plain.group("g").build(), Err(ConsumeError::InvalidSettings(_)));
}
