//! Several groups read one topic through two outages of their handlers. One retry for each failed group completes them all.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_client::{Attempt, Backoff, HandlerError, Record};
use quire_test_support::block_until;

use crate::support::{Dev, words};

const PAYMENTS_PER_PHASE: u64 = 30;
/// An outage outlasts these pauses, as six minutes outlast the default ones.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(1), longest: Duration::from_millis(1) };

#[test]
fn each_group_handles_each_record_once() {
    let dev = Dev::with_partitions("payments", "3");
    dev.create_topic("bookings", "1");
    let (runtime, client) = dev.connect();
    let is_down = Arc::new(AtomicBool::new(false));
    let handled = [(); 2].map(|()| Arc::new(Mutex::new(Vec::new())));
    let handler = |index: usize| {
        let (is_down, handled) = (Arc::clone(&is_down), Arc::clone(&handled[index]));
        async move |payment: Attempt| {
            if is_down.load(Ordering::SeqCst) {
                return Err(HandlerError::retry("the gateway is down"));
            }
            handled.lock().expect("no panic").push((
                payment.topic.to_string(),
                payment.partition,
                payment.offset,
            ));
            Ok(())
        }
    };

    let pool = client.consumer().group("billing").topics(["payments"]).workers(4).backoff(BACKOFF);
    let queue = client.share_group("mailers").topics(["payments"]).workers(4).backoff(BACKOFF);
    let groups = [
        runtime.block_on(pool.start(handler(0))).expect("it starts"),
        runtime.block_on(queue.start(handler(1))).expect("it starts"),
    ];
    for phase in 0..5 {
        is_down.store(phase % 2 == 1, Ordering::SeqCst);
        let numbers = phase * PAYMENTS_PER_PHASE..(phase + 1) * PAYMENTS_PER_PHASE;
        let lines = Vec::from_iter(
            numbers.clone().map(|number| format!(r#"{{"key":"{}","value":"{number}"}}"#, number % 7)),
        );
        dev.home.run_with_stdin(&words("produce payments --input ndjson"), lines.join("\n"));
        block_until("each payment is done or a letter", || {
            groups.iter().all(|group| group.stats().processed + group.stats().dead == numbers.end)
        });
    }

    // A share group writes a letter after the rejection.
    let count =
        |topic: &str| dev.home.stdout_unchecked(&["consume", topic, "--no-follow"]).lines().count() as u64;
    block_until("all letters are stored", || {
        ["dlq.billing", "dlq.mailers"].map(count) == [2 * PAYMENTS_PER_PHASE; 2]
    });
    for group in ["billing", "mailers"] {
        dev.home.stdout(&["group", "retry", group]);
    }
    for (group, handled) in groups.into_iter().zip(&handled) {
        block_until("the retries are done", || group.stats().processed == 5 * PAYMENTS_PER_PHASE);
        runtime.block_on(group.shutdown()).expect("it leaves");
        let handled = handled.lock().expect("no panic");
        assert!(handled.iter().all(|(topic, ..)| topic == "payments"));
        assert_eq!(
            [handled.len(), BTreeSet::from_iter(handled.iter()).len()],
            [5 * PAYMENTS_PER_PHASE as usize; 2]
        );
    }

    runtime.block_on(async {
        let mut ledger = client.producer().transactional("ledger").start().await.expect("it starts");
        let input = client.consumer().topic("payments").follow(false).group("ledger");
        let booked = ledger.transform(input, std::future::pending(), async |payment, transaction| {
            transaction.enqueue("bookings", Record::from(payment)).await
        });
        booked.await.expect("it reaches the end");
    });
    assert_eq!(count("bookings"), 5 * PAYMENTS_PER_PHASE);
}
