//! Runs the handler for the records of one job, with a time limit and protection from panics.

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::handler::{Attempt, HandlerError, JobRecords};
use crate::producer::Caller;

/// A job takes several records if the handler finishes them all in this time, so that quick handlers share the cost of a task.
pub(crate) const JOB_TIME_TARGET: Duration = Duration::from_micros(500);
pub(crate) const JOB_RECORDS_MAX: usize = 256;

/// A job reads the clock once for this many records.
const CLOCK_INTERVAL_RECORDS: usize = 8;

/// The result of a job. The records behind `done` and a failed one were not started.
#[derive(Debug)]
pub(crate) struct JobReport {
    /// The number of records, from the first on, that the handler finished.
    pub done: usize,
    /// The error of the record after those.
    pub error: Option<HandlerError>,
    pub elapsed: Duration,
}

/// The result of a worker's task.
pub(crate) enum JobEnd {
    Ended(JobReport),
    /// The handler waits for something after `done` records. The task ends, so that the records behind that one need not wait.
    Suspended {
        done: usize,
        attempt: BoxFuture<'static, JobEnd>,
    },
}

/// Creates the future of a job. It hides the handler's type, so that the rest of the pool is compiled once.
pub(crate) type JobFactory = Box<dyn Fn(JobRecords) -> BoxFuture<'static, JobEnd> + Send>;

pub(crate) fn job_factory<H, F>(handler: H, group: &str, timeout: Duration) -> JobFactory
where
    H: FnOnce(Attempt) -> F + Clone + Send + 'static,
    F: Future<Output = Result<(), HandlerError>> + Send + 'static,
{
    let group: Arc<str> = group.into();
    Box::new(move |records| Box::pin(run_job(handler.clone(), Arc::clone(&group), records, timeout)))
}

/// For a handler that takes all records of a job, and returns how many it has finished, from the first on. It has no time limit.
pub(crate) fn bulk_job_factory<H, F>(handler: H, group: &str) -> JobFactory
where
    H: FnOnce(Vec<Attempt>) -> F + Clone + Send + 'static,
    F: Future<Output = usize> + Send + 'static,
{
    let group: Arc<str> = group.into();
    Box::new(move |records| {
        let handler = handler.clone();
        let group = Arc::clone(&group);
        Box::pin(async move {
            let started = Instant::now();
            let (indexes, attempts): (Vec<_>, Vec<_>) = (0..records.len())
                .filter_map(|index| Some((index, Attempt::in_job(&group, &records, index)?)))
                .unzip();

            let unfinished = indexes.get(handler(attempts).await).copied();
            JobEnd::Ended(JobReport {
                done: unfinished.unwrap_or(records.len()),
                error: unfinished.map(|_| HandlerError::not_started()),
                elapsed: started.elapsed(),
            })
        })
    })
}

/// Processes records until one fails or waits, or until the job has taken much longer than planned.
async fn run_job<H, F>(handler: H, group: Arc<str>, records: JobRecords, timeout: Duration) -> JobEnd
where
    H: FnOnce(Attempt) -> F + Clone + Send + 'static,
    F: Future<Output = Result<(), HandlerError>> + Send + 'static,
{
    let started = Instant::now();
    let report = |done, error| JobEnd::Ended(JobReport { done, error, elapsed: started.elapsed() });
    let mut attempt = Box::pin(run_attempt(handler.clone(), Attempt::in_job(&group, &records, 0)));
    if records.len() == 1 {
        return finish_attempt(attempt, timeout).await;
    }
    let mut done = 0;
    loop {
        match std::future::poll_fn(|context| Poll::Ready(attempt.poll_unpin(context))).await {
            Poll::Ready(Ok(())) => done += 1,
            Poll::Ready(Err(error)) => return report(done, Some(error)),
            Poll::Pending => {
                // A flush in the next task must report the records that the attempt has enqueued in this one.
                let attempt = Box::pin(Caller::keep_for(finish_attempt(attempt, timeout)));
                return JobEnd::Suspended { done, attempt };
            }
        }
        if done == records.len()
            || done.is_multiple_of(CLOCK_INTERVAL_RECORDS) && started.elapsed() > 2 * JOB_TIME_TARGET
        {
            return report(done, None);
        }
        attempt.set(run_attempt(handler.clone(), Attempt::in_job(&group, &records, done)));
    }
}

async fn run_attempt<F>(
    handler: impl FnOnce(Attempt) -> F,
    attempt: Option<Attempt>,
) -> Result<(), HandlerError>
where
    F: Future<Output = Result<(), HandlerError>>,
{
    let Some(attempt) = attempt else { return Ok(()) };
    let result = AssertUnwindSafe(async move { handler(attempt).await }).catch_unwind().await;
    result.unwrap_or_else(|panic| Err(panic_error(&*panic)))
}

/// Runs a job of one record to its end.
async fn finish_attempt(
    attempt: impl Future<Output = Result<(), HandlerError>>,
    timeout: Duration,
) -> JobEnd {
    let started = Instant::now();
    let timed_out = |_| Err(HandlerError::retry(format!("the handler did not finish within {timeout:?}")));
    let result = tokio::time::timeout(timeout, attempt).await.unwrap_or_else(timed_out);
    JobEnd::Ended(JobReport {
        done: usize::from(result.is_ok()),
        error: result.err(),
        elapsed: started.elapsed(),
    })
}

fn panic_error(panic: &(dyn Any + Send)) -> HandlerError {
    let text =
        panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    HandlerError::retry(format!("the handler panicked: {}", text.unwrap_or("no message")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::test_record;

    fn records(count: u64) -> JobRecords {
        Arc::new((0..count).map(|offset| (test_record(0, offset), 1)).collect())
    }

    fn summary(end: JobEnd) -> (usize, Option<String>) {
        let JobEnd::Ended(report) = end else { panic!("the job is suspended") };
        (report.done, report.error.map(|error| error.message))
    }

    #[tokio::test]
    async fn panic_ends_a_job_as_a_failed_attempt() {
        let handler = async |attempt: Attempt| {
            assert!(attempt.offset.0 != 2, "offset {}", attempt.offset);
            Ok(())
        };
        assert_eq!(summary(run_job(handler, "g".into(), records(2), Duration::MAX).await), (2, None));
        assert_eq!(
            summary(run_job(handler, "g".into(), records(5), Duration::MAX).await),
            (2, Some("the handler panicked: offset 2".into()))
        );
    }

    #[tokio::test]
    async fn bulk_job_returns_the_first_record_that_its_handler_has_not_finished() {
        let run = bulk_job_factory(async |attempts: Vec<Attempt>| attempts.len().min(3), "g");
        assert_eq!(summary(run(records(3)).await), (3, None));
        assert_eq!(summary(run(records(5)).await), (3, Some("the handler did not start".into())));
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_handler_suspends_its_job_and_keeps_its_time_limit() {
        let handler = async |attempt: Attempt| {
            if attempt.offset.0 == 1 {
                std::future::pending::<()>().await;
            }
            Ok(())
        };
        let end = run_job(handler, "g".into(), records(5), Duration::from_secs(3)).await;
        let JobEnd::Suspended { done: 1, attempt } = end else {
            panic!("the job is not suspended at its second record")
        };
        assert_eq!(summary(attempt.await), (0, Some("the handler did not finish within 3s".into())));
    }
}
