//! The timeout of a drill's final read. A longer drill has more to read, so only the time without progress is limited.

use std::collections::BTreeMap;

use quire_client::{ConsumeError, Offset, PartitionIndex};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::workload::{FINAL_READ_TIMEOUT, FinalReadError};

/// The highest offset that was read from each partition.
#[derive(Default)]
pub(crate) struct ReadProgress(watch::Sender<BTreeMap<PartitionIndex, Offset>>);

impl ReadProgress {
    /// Notes a record. A record that a retry reads again does not count as progress.
    pub(crate) fn advance(&self, partition: PartitionIndex, offset: Offset) {
        self.0.send_if_modified(|highest| {
            let is_new = highest.get(&partition) < Some(&offset);
            if is_new {
                highest.insert(partition, offset);
            }
            is_new
        });
    }

    /// Runs `read` until it ends, or makes no progress for [`FINAL_READ_TIMEOUT`].
    pub(crate) async fn run_until_stalled(
        &self,
        read: impl Future<Output = Result<(), ConsumeError>>,
    ) -> Result<(), FinalReadError> {
        let mut changes = self.0.subscribe();
        let stalled = async { while timeout(FINAL_READ_TIMEOUT, changes.changed()).await.is_ok() {} };
        tokio::select! {
            biased;
            result = read => Ok(result?),
            () = stalled => Err(FinalReadError::TimedOut),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::time::Duration;

    use tokio::time::{Instant, sleep};

    use super::*;

    const PAUSE: Duration = Duration::from_secs(7);

    async fn read_slowly(records: impl Iterator<Item = (u32, u64)>) -> Result<(), FinalReadError> {
        let progress = ReadProgress::default();
        let read = async {
            for (partition, offset) in records {
                sleep(PAUSE).await;
                progress.advance(PartitionIndex(partition), Offset(offset));
            }
            Ok(())
        };
        progress.run_until_stalled(read).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_that_advances_outlasts_the_timeout() {
        let records = (0..2).flat_map(|partition| (0..100).map(move |offset| (partition, offset)));
        read_slowly(records).await.expect("every record is new");
    }

    #[tokio::test(start_paused = true)]
    async fn retries_that_get_no_further_time_out() {
        let started = Instant::now();
        let result = read_slowly((0..100).map(|count| (0, count % 3))).await;
        assert_matches!(result, Err(FinalReadError::TimedOut));
        assert_eq!(started.elapsed(), 3 * PAUSE + FINAL_READ_TIMEOUT);
    }
}
