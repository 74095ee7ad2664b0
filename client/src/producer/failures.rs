//! Remembers failed records for `flush`.
//!
//! Several callers can share a producer, and one caller's flush must not hide a failure from another. A flush cannot always tell which
//! records are its caller's, so it fails in each of these cases:
//!
//! - A record has failed since this clone of the producer was made or last flushed. This covers callers with clones of their own.
//! - A record of this task has failed. This covers tasks that share one clone. Futures of one task can share it too, so the failure is
//!   repeated until the task has delivered another record.
//! - No flush has reported a failure yet.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use quire_protocol::sync::lock;

use super::SendError;
use super::caller::{Caller, Callers};

/// The most tasks whose failures are remembered, because a task may end without a flush. Beyond it, the older half is forgotten.
const CALLERS_MAX: usize = 128 * 1024;

#[derive(Debug, Default)]
pub(super) struct Failures {
    /// Counts the failed batches. It changes only while `state` is locked.
    count: AtomicU64,
    /// Whether a caller's failure was ever reported. Until then, a delivered batch takes no lock.
    has_reported: AtomicBool,
    state: Mutex<FailureState>,
}

#[derive(Debug, Default)]
struct FailureState {
    last: Option<Arc<SendError>>,
    first_unreported: Option<Arc<SendError>>,
    by_caller: HashMap<Caller, CallerFailure>,
    /// Counts the insertions into `by_caller`.
    insertions: usize,
}

#[derive(Debug)]
struct CallerFailure {
    error: Arc<SendError>,
    insertion: usize,
    is_reported: bool,
}

impl Failures {
    pub(super) fn count(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    pub(super) fn on_failed(&self, error: &SendError, callers: &Callers) {
        let error = Arc::new(error.clone());
        let state = &mut *lock(&self.state);
        self.count.fetch_add(1, Ordering::AcqRel);
        state.first_unreported.get_or_insert_with(|| Arc::clone(&error));

        for caller in callers.iter() {
            if state.by_caller.get(&caller).is_some_and(|known| !known.is_reported) {
                continue;
            }
            if state.by_caller.len() >= CALLERS_MAX {
                state.by_caller.retain(|_, known| state.insertions - known.insertion < CALLERS_MAX / 2);
            }
            state.insertions += 1;
            let failure =
                CallerFailure { error: Arc::clone(&error), insertion: state.insertions, is_reported: false };
            state.by_caller.insert(caller, failure);
        }
        state.last = Some(error);
    }

    pub(super) fn on_delivered(&self, callers: &Callers) {
        if !self.has_reported.load(Ordering::Acquire) {
            return;
        }
        let by_caller = &mut lock(&self.state).by_caller;
        for caller in callers.iter() {
            if by_caller.get(&caller).is_some_and(|known| known.is_reported) {
                by_caller.remove(&caller);
            }
        }
    }

    /// Returns the result of a flush, and the count of failures that it covers. `seen` is that count from the clone's previous flush.
    pub(super) fn report_to_flush(&self, caller: Caller, seen: u64) -> (Result<(), SendError>, u64) {
        let state = &mut *lock(&self.state);
        let unreported = state.first_unreported.take();
        let of_caller = state.by_caller.get_mut(&caller).map(|known| {
            known.is_reported = true;
            self.has_reported.store(true, Ordering::Release);
            Arc::clone(&known.error)
        });
        let of_clone = if self.count() > seen { state.last.clone() } else { None };
        (to_result(of_caller.or(unreported).or(of_clone)), self.count())
    }

    /// Returns the result of `close`, which repeats no failure that the program has handled long ago. `seen` is the count at its start.
    pub(super) fn report_to_close(&self, caller: Caller, seen: u64) -> Result<(), SendError> {
        let state = &mut *lock(&self.state);
        let unreported = state.first_unreported.take();
        let of_caller = state.by_caller.get(&caller).filter(|known| !known.is_reported);
        let during_call = if self.count() > seen { state.last.clone() } else { None };
        to_result(of_caller.map(|known| Arc::clone(&known.error)).or(unreported).or(during_call))
    }

    pub(super) fn first_unreported(&self) -> Option<SendError> {
        lock(&self.state).first_unreported.as_deref().cloned()
    }

    pub(super) fn clear(&self) {
        *lock(&self.state) = FailureState::default();
    }
}

fn to_result(failure: Option<Arc<SendError>>) -> Result<(), SendError> {
    failure.map_or(Ok(()), |error| Err(SendError::clone(&error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_caller() -> (Caller, Callers) {
        let caller = Caller::Task(tokio::spawn(async {}).id());
        let mut callers = Callers::default();
        callers.add(caller);
        (caller, callers)
    }

    fn fails(failures: &Failures, caller: Caller) -> bool {
        failures.report_to_flush(caller, failures.count()).0.is_err()
    }

    #[tokio::test]
    async fn failure_reaches_its_task_until_that_has_delivered_a_record_after_the_report() {
        let failures = Failures::default();
        let ((owner, batch), (other, _)) = (new_caller(), new_caller());
        failures.on_failed(&SendError::Closed, &batch);
        assert_eq!([other, other].map(|caller| fails(&failures, caller)), [true, false]);

        failures.on_delivered(&batch);
        assert_eq!([owner, owner].map(|caller| fails(&failures, caller)), [true, true]);
        assert_eq!(failures.report_to_close(owner, failures.count()), Ok(()));
        failures.on_delivered(&batch);
        assert!(!fails(&failures, owner));
    }

    #[tokio::test]
    async fn tasks_that_never_flush_take_bounded_memory() {
        let failures = Failures::default();
        let callers: Vec<_> = (0..=CALLERS_MAX).map(|_| new_caller()).collect();
        callers.iter().for_each(|(_, batch)| failures.on_failed(&SendError::Closed, batch));
        assert_eq!(lock(&failures.state).by_caller.len(), CALLERS_MAX / 2 + 1);
        assert_eq!(
            [CALLERS_MAX, CALLERS_MAX / 2, 0].map(|at| fails(&failures, callers[at].0)),
            [true, true, false]
        );
    }
}
