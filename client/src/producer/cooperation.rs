//! Makes a loop of calls that never wait yield to the runtime, so that the workers and timers run.
//!
//! A call yields before it places its record, so a cancelled call has enqueued nothing. Concurrent calls, as in `join_all`, must not
//! yield, because the runtime would resume them in another order. They have a waker each, whereas the calls of a loop share one.

use std::cell::RefCell;
use std::future::poll_fn;
use std::task::{Poll, Waker};

/// This many consecutive calls with one waker are a loop.
const LOOP_CALLS_MIN: u32 = 32;

thread_local! {
    /// The last caller and its consecutive calls. The waker is kept so that no other gets its address.
    static LAST_CALLER: RefCell<Option<(Waker, u32)>> = const { RefCell::new(None) };
}

/// Yields if the caller is a loop that has used up tokio's budget.
pub(super) async fn cooperate() {
    if poll_fn(|context| Poll::Ready(count_call(context.waker()))).await >= LOOP_CALLS_MIN {
        tokio::task::coop::consume_budget().await;
    }
}

/// Returns the number of consecutive calls with this waker.
fn count_call(waker: &Waker) -> u32 {
    // `now_or_never` polls with an empty waker, and would take a yield for full memory.
    if waker.data().is_null() {
        return 0;
    }
    LAST_CALLER.with_borrow_mut(|last| match last {
        Some((caller, calls)) if caller.data() == waker.data() => {
            *calls = calls.saturating_add(1);
            *calls
        }
        _ => last.insert((waker.clone(), 1)).1,
    })
}
