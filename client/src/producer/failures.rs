//! Remembers failed records for `flush`.
//!
//! Several callers can share a producer, and one caller's flush must not hide a failure from another. A flush cannot always tell which
//! records are its caller's, so it fails in each of these cases:
//!
//! - A record has failed since this clone of the producer was made or last flushed. This covers callers with clones of their own.
//! - A record of this task has failed. This covers tasks that share one clone. Futures of one task can share it too, so the failure is
//!   repeated until the task has delivered another record.
//! - A failure has not been reported to its own task, nor to this one. This covers a parent whose child task has enqueued the record.
//!   A clone or a task that is newer than the failure is exempt, because the child may have ended, and every later request would fail.
//! - No flush has reported a failure yet.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use quire_protocol::sync::lock;

use super::SendError;
use super::caller::{Caller, Callers, ExistingCallers};

/// The most tasks whose failures are remembered, because a task may end without a flush. Beyond it, the failures of the older half
/// stay unseen forever.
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
    /// The failures that no flush has reported to their own tasks, by their insertions.
    unseen: BTreeMap<usize, UnseenFailure>,
    /// Counts the insertions into `unseen`.
    insertions: usize,
}

#[derive(Debug)]
struct CallerFailure {
    error: Arc<SendError>,
    insertion: usize,
    is_reported: bool,
}

#[derive(Debug, Clone)]
struct UnseenFailure {
    error: Arc<SendError>,
    /// The count of failures, including this one.
    count: u64,
    possible_parents: ExistingCallers,
}

/// The failures that the flushes of one clone of the producer have reported, as counts of failures.
#[derive(Debug, Default)]
pub(super) struct CloneReports {
    made_at: u64,
    /// The count when the clone was made or last flushed.
    flushed_at: AtomicU64,
    /// The count at which each task last got an unseen failure.
    by_caller: Mutex<HashMap<Caller, u64>>,
}

impl CloneReports {
    pub(super) fn flushed_at(&self) -> u64 {
        self.flushed_at.load(Ordering::Acquire)
    }

    /// Returns whether this caller's flush must report the failure, and remembers that it has.
    fn take_unseen(&self, caller: Caller, failure: &UnseenFailure) -> bool {
        if failure.count <= self.made_at || !failure.possible_parents.contains(caller) {
            return false;
        }
        let by_caller = &mut lock(&self.by_caller);
        if by_caller.get(&caller).is_some_and(|reported| *reported >= failure.count) {
            return false;
        }

        // A forgotten task only gets the failure once more.
        if by_caller.len() >= CALLERS_MAX {
            by_caller.clear();
        }
        by_caller.insert(caller, failure.count);
        true
    }
}

impl Failures {
    pub(super) fn new_clone(&self) -> CloneReports {
        let count = self.count();
        CloneReports { made_at: count, flushed_at: AtomicU64::new(count), by_caller: Mutex::default() }
    }

    pub(super) fn count(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    pub(super) fn on_failed(&self, error: &SendError, callers: &Callers) {
        let error = Arc::new(error.clone());
        let possible_parents = ExistingCallers::now();
        let state = &mut *lock(&self.state);
        let count = self.count.fetch_add(1, Ordering::AcqRel) + 1;
        if state.first_unreported.as_ref().is_none_or(|first| error.outranks(first)) {
            state.first_unreported = Some(Arc::clone(&error));
        }

        let failure = UnseenFailure { error: Arc::clone(&error), count, possible_parents };
        for caller in callers.iter() {
            state.add_for_caller(caller, failure.clone());
        }
        if callers.iter().next().is_none() {
            state.add_unseen(failure);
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

    /// Returns the result of a flush. `seen` is the clone's [`CloneReports::flushed_at`] at the start of the flush.
    pub(super) fn report_to_flush(
        &self,
        caller: Caller,
        clone: &CloneReports,
        seen: u64,
    ) -> Result<(), SendError> {
        let state = &mut *lock(&self.state);
        let unreported = state.first_unreported.take();
        let of_caller = state.by_caller.get_mut(&caller).map(|known| {
            known.is_reported = true;
            state.unseen.remove(&known.insertion);
            self.has_reported.store(true, Ordering::Release);
            Arc::clone(&known.error)
        });
        // The last unseen failure concerns every flush that an earlier one concerns.
        let of_child = match state.unseen.last_key_value() {
            Some((_, failure)) if clone.take_unseen(caller, failure) => Some(Arc::clone(&failure.error)),
            _ => None,
        };
        let of_clone = if self.count() > seen { state.last.clone() } else { None };

        clone.flushed_at.fetch_max(self.count(), Ordering::AcqRel);
        to_result(of_caller.or(unreported).or(of_child).or(of_clone))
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

impl FailureState {
    fn add_for_caller(&mut self, caller: Caller, failure: UnseenFailure) {
        // The caller gets its first unreported error, which may have caused the others.
        let mut error = Arc::clone(&failure.error);
        if let Some(known) = self.by_caller.remove(&caller).filter(|known| !known.is_reported) {
            self.unseen.remove(&known.insertion);
            if !error.outranks(&known.error) {
                error = known.error;
            }
        }
        if self.by_caller.len() >= CALLERS_MAX {
            self.forget_older_callers();
        }

        let insertion = self.add_unseen(failure);
        self.by_caller.insert(caller, CallerFailure { error, insertion, is_reported: false });
    }

    fn add_unseen(&mut self, failure: UnseenFailure) -> usize {
        self.insertions += 1;
        self.unseen.insert(self.insertions, failure);
        self.insertions
    }

    /// The last of their unseen failures stays, so that each of these callers still gets an error.
    fn forget_older_callers(&mut self) {
        let first_kept = self.insertions - CALLERS_MAX / 2 + 1;
        self.by_caller.retain(|_, known| known.insertion >= first_kept);
        let mut kept = self.unseen.split_off(&first_kept);
        kept.extend(self.unseen.pop_last());
        self.unseen = kept;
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

    /// Flushes a new clone.
    fn fails(failures: &Failures, caller: Caller) -> bool {
        fails_on(failures, &failures.new_clone(), caller)
    }

    fn fails_on(failures: &Failures, clone: &CloneReports, caller: Caller) -> bool {
        failures.report_to_flush(caller, clone, clone.flushed_at()).is_err()
    }

    #[tokio::test]
    async fn unseen_failure_fails_the_next_flush_of_every_task_that_may_be_the_parent() {
        let failures = Failures::default();
        let shared = failures.new_clone();
        let [first, parent, late, child] = [(); 4].map(|()| new_caller());
        let main = Caller::current();
        failures.on_failed(&SendError::Closed, &child.1);
        let fails = |caller| fails_on(&failures, &shared, caller);
        assert_eq!([first.0, parent.0, main].map(fails), [true; 3]);
        assert_eq!([first.0, parent.0, main].map(fails), [false; 3], "once");
        assert!(!fails(new_caller().0), "a later request has no part in it");

        assert_eq!([child.0, late.0].map(fails), [true, false], "its own task has seen it");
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
        let shared = failures.new_clone();
        let callers: Vec<_> = (0..=CALLERS_MAX).map(|_| new_caller()).collect();
        callers.iter().for_each(|(_, batch)| failures.on_failed(&SendError::Closed, batch));
        assert_eq!(lock(&failures.state).by_caller.len(), CALLERS_MAX / 2 + 1);
        assert_eq!(lock(&failures.state).unseen.len(), CALLERS_MAX / 2 + 2);

        // The forgotten tasks flush last.
        assert!(callers.iter().rev().all(|(caller, _)| fails_on(&failures, &shared, *caller)));
    }
}
