//! How long commands retry.

use std::time::Duration;

use quire_client::Error;
use tokio::time::{Instant, sleep};

/// The retry timeout of a consumer that follows its topic: one year, so in effect forever.
pub const FOLLOW_RETRY_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// Short, because a listing stays incomplete for as long as a coordinator is down or lacks replicas.
const RETRY_TIME_MAX: Duration = Duration::from_millis(1500);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Repeats an incomplete listing briefly, and returns the last one. Coordinators load their state after their first use and after a
/// change of leader, and list nothing until then.
///
/// # Errors
/// The first error of `list`.
pub async fn retry_until_complete<T, F: Future<Output = Result<T, Error>>>(
    list: impl Fn() -> F,
    is_complete: impl Fn(&T) -> bool,
) -> Result<T, Error> {
    let deadline = Instant::now() + RETRY_TIME_MAX;
    loop {
        let listed = list().await?;
        if is_complete(&listed) || Instant::now() >= deadline {
            return Ok(listed);
        }
        sleep(RETRY_INTERVAL).await;
    }
}
