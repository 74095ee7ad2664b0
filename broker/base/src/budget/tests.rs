use std::future::Future;
use std::pin::Pin;

use futures_util::FutureExt;
use futures_util::future::join_all;
use quire_protocol::limits;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::time::{Instant, sleep, timeout};

use super::*;

const KIB: usize = 1024;
const BUDGET_BYTES: usize = 1024 * KIB;

fn test_budget() -> Arc<Budget> {
    Budget::new(BUDGET_BYTES, BUDGET_BYTES / 4)
}

/// Reserves this amount on one new connection after another, until that would wait.
fn exhaust_budget(budget: &Arc<Budget>, user: &str, amount: usize) -> Vec<Reservation> {
    std::iter::from_fn(|| budget.open_account(user).try_reserve(amount)).collect()
}

fn pending_reservation(account: &Account, amount: usize) -> Pin<Box<impl Future<Output = Reservation>>> {
    let mut taking = Box::pin(account.reserve(amount));
    assert!((&mut taking).now_or_never().is_none(), "it waits");
    taking
}

#[test]
fn a_connection_holds_its_share_and_waits_without_blocking_others() {
    let budget = test_budget();
    let account = budget.open_account("a");
    let mut held: Vec<_> = std::iter::from_fn(|| account.try_reserve(KIB)).collect();
    assert_eq!(budget.used(), BUDGET_BYTES / 4);
    let next = pending_reservation(&account, KIB);
    assert!(budget.open_account("a").try_reserve(KIB).is_some() && !account.blocks_others());
    held.pop();
    assert!(next.now_or_never().is_some());
}

#[test]
fn each_user_leaves_some_for_the_next() {
    let budget = test_budget();
    let held = ["a", "b", "c"].map(|user| exhaust_budget(&budget, user, KIB));
    assert_eq!(held.each_ref().map(Vec::len), [768, 192, 48]);
    drop(held);
    assert_eq!(budget.used(), 0);
}

#[test]
fn a_large_amount_is_not_starved_by_small_ones_of_any_larger_user() {
    for user in ["a", "b"] {
        let budget = test_budget();
        let mut held = exhaust_budget(&budget, "a", KIB);
        let account = budget.open_account(user);
        let mut large = pending_reservation(&account, BUDGET_BYTES / 4);
        while (&mut large).now_or_never().is_none() {
            assert!(budget.open_account("a").try_reserve(KIB).is_none(), "a small one overtakes");
            held.pop().expect("the large one fits before all are returned");
        }
    }
}

#[test]
fn a_large_amount_is_not_starved_by_small_ones_of_its_connection() {
    let account = test_budget().open_account("a");
    let mut held: Vec<_> = std::iter::from_fn(|| account.try_reserve(KIB)).collect();
    let mut large = pending_reservation(&account, BUDGET_BYTES / 8);
    while (&mut large).now_or_never().is_none() {
        assert!(account.try_reserve(KIB).is_none(), "a small one overtakes");
        held.pop().expect("the large one fits before all are returned");
    }
}

#[tokio::test(start_paused = true)]
async fn an_upload_that_has_started_overtakes_the_waiters_of_its_connection() {
    let account = test_budget().open_account("a");
    let (mut client, mut socket) = duplex(BUDGET_BYTES);
    let mut upload = Upload::new(&account, BUDGET_BYTES / 4, None);
    assert!(upload.receive(&mut socket).now_or_never().is_none());
    let _queued = pending_reservation(&account, BUDGET_BYTES / 4);
    client.write_all(&vec![7; BUDGET_BYTES / 4]).await.expect("there is room");
    assert_eq!(upload.receive(&mut socket).now_or_never(), Some(Ok(())));
}

#[test]
fn another_user_overtakes_the_waiters_of_a_full_one() {
    let budget = test_budget();
    let _held = exhaust_budget(&budget, "a", KIB);
    let account = budget.open_account("a");
    let _queued = pending_reservation(&account, KIB);
    assert!(budget.open_account("b").try_reserve(KIB).is_some());
}

#[test]
fn cancelled_waiter_releases_its_grant() {
    let budget = test_budget();
    let held = exhaust_budget(&budget, "a", KIB);
    let account = budget.open_account("a");
    let queued = pending_reservation(&account, KIB);
    drop(held);
    assert_eq!(budget.used(), KIB);
    drop(queued);
    assert_eq!(budget.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn memory_follows_the_bytes_that_arrived() {
    let budget = test_budget();
    let (mut client, mut socket) = duplex(BUDGET_BYTES);
    let mut upload = Upload::new(&budget.open_account("a"), BUDGET_BYTES / 4, None);
    let mut used = Vec::new();
    for len in [0, 5 * KIB, 20 * KIB] {
        client.write_all(&vec![7; len]).await.expect("there is room");
        assert!(upload.receive(&mut socket).now_or_never().is_none());
        used.push(budget.used() / KIB);
    }
    assert_eq!(used, [4, 16, 64]);
    client.write_all(&vec![7; BUDGET_BYTES / 4]).await.expect("there is room");
    upload.receive(&mut socket).await.expect("it is complete");
    assert!(upload.finish().0 == vec![7; BUDGET_BYTES / 4], "it has its bytes, and none of the next message");
}

#[tokio::test(start_paused = true)]
async fn an_ordinary_upload_gets_its_whole_buffer_at_once() {
    let budget = test_budget();
    let (_client, mut socket) = duplex(1);
    for _ in 0..100 {
        let mut upload = Upload::new(&budget.open_account("a"), 100 * KIB, None);
        assert!(upload.receive(&mut socket).now_or_never().is_none());
        assert_eq!(budget.used(), 100 * KIB);
    }
}

#[tokio::test(start_paused = true)]
async fn half_received_uploads_never_wait_for_each_other_forever() {
    for (users, len) in [(1, BUDGET_BYTES / 2), (3, BUDGET_BYTES / 2), (1, BUDGET_BYTES / 4), (7, 100 * KIB)]
    {
        let budget = test_budget();
        let uploads = (0..100).map(async |number| {
            let (mut client, mut socket) = duplex(KIB);
            let mut upload =
                Upload::new(&budget.open_account(&format!("user {}", number % users)), len, None);
            let sent =
                async { tokio::io::copy(&mut tokio::io::repeat(7).take(len as u64), &mut client).await };
            let (_, received) = tokio::join!(sent, upload.receive(&mut socket));
            assert!(budget.used() <= BUDGET_BYTES);
            received
        });
        let received = timeout(limits::STALL_TIME_MAX, join_all(uploads)).await.expect("no deadlock");
        assert!(received.iter().all(Result::is_ok) && budget.used() == 0);
    }
}

/// Runs an upload at `rate` bytes per second, and returns its outcome and its duration in seconds.
async fn upload_at_rate(rate: usize, is_contended: bool) -> (Result<(), UploadError>, u64) {
    let budget = test_budget();
    let started = Instant::now();
    let (mut client, mut socket) = duplex(BUDGET_BYTES);
    let mut upload = Upload::new(&budget.open_account("a"), BUDGET_BYTES / 8, None);
    assert!(upload.receive(&mut socket).now_or_never().is_none());
    let _held = exhaust_budget(&budget, "a", KIB);
    let other = budget.open_account("a");
    let _queued = is_contended.then(|| pending_reservation(&other, KIB));
    tokio::spawn(async move {
        while client.write_all(&vec![0; rate]).await.is_ok() {
            sleep(std::time::Duration::from_secs(1)).await;
        }
    });
    (upload.receive(&mut socket).await, started.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn a_slow_upload_loses_its_memory_only_while_others_wait() {
    assert_eq!(upload_at_rate(10, true).await, (Err(Stalled.into()), 2));
    assert_eq!(upload_at_rate(KIB, false).await, (Ok(()), 127));
    assert_eq!(upload_at_rate(0, false).await, (Err(UploadError::TooSlow), 30));
    assert_eq!(upload_at_rate(8 * KIB, true).await, (Ok(()), 15));
}

/// Uses the sizes of the budgets for timestamp lookups (per connection) and password checks (per address).
#[test]
fn backlog_on_a_small_budget_does_not_delay_other_clients() {
    let lookups = Budget::new(limits::TIME_LOOKUPS_MAX, 1);
    let busy = lookups.open_account("a");
    let other = lookups.open_account("a");
    let _running = busy.try_reserve(1).expect("it is free");
    let _backlog: Vec<_> = (0..100).map(|_| pending_reservation(&busy, 1)).collect();
    assert!(other.try_reserve(1).is_some());

    let checks = Budget::new(4, 1);
    let _running = exhaust_budget(&checks, "127.0.0.2", 1);
    let connections: Vec<_> = (0..100).map(|_| checks.open_account("127.0.0.2")).collect();
    let _backlog: Vec<_> = connections.iter().map(|account| pending_reservation(account, 1)).collect();
    assert!(checks.open_account("127.0.0.1").try_reserve(1).is_some());
}

#[test]
fn brief_waiters_of_a_user_keep_the_queue_short_and_are_all_served() {
    let budget = Budget::new(4, 1);
    let held = exhaust_budget(&budget, "a", 1);
    let accounts = Vec::from_iter((0..1000).map(|_| budget.open_account("a")));
    let mut waiters = Vec::from_iter(accounts.iter().map(|account| Box::pin(account.reserve_briefly())));
    assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
    assert_eq!(budget.lock_state().queue.len(), BRIEF_WAITERS_PER_USER);
    assert!(budget.open_account("b").reserve_briefly().now_or_never().is_some());
    drop(held);
    assert!(waiters.into_iter().all(|waiter| waiter.now_or_never().is_some()));
}

#[test]
fn brief_waiters_of_a_full_connection_do_not_delay_its_user() {
    let budget = Budget::new(4, 1);
    let account = budget.open_account("a");
    let _held = account.try_reserve(1);
    let mut waiters =
        Vec::from_iter((0..BRIEF_WAITERS_PER_USER).map(|_| Box::pin(account.reserve_briefly())));
    assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
    assert!(budget.open_account("a").reserve_briefly().now_or_never().is_some());
}
