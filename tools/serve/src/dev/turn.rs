//! Lets `quire dev` commands start one at a time, because a free port stays free until the broker has bound it.
//!
//! The lock is on the program's own file, which commands share even if their users, homes and temporary folders differ.

use std::fs::{File, TryLockError};
use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::DevArgs;

/// A suspended command must not block all others.
const WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the lock, if this command chooses its ports. A start also goes on without it.
pub(super) async fn wait(args: &DevArgs) -> Option<File> {
    if args.listen.is_some() && args.admin.is_some() {
        return None;
    }
    lock(&std::env::current_exe().ok()?).await
}

async fn lock(path: &Path) -> Option<File> {
    let file = File::open(path).ok()?;
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        match file.try_lock() {
            Ok(()) => return Some(file),
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            Err(_) => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_second_start_waits_for_the_first() {
        let program = tempfile::NamedTempFile::new().expect("a file");
        let first = lock(program.path()).await.expect("it is free");
        let mut second = Box::pin(lock(program.path()));
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        assert!(second.await.is_some());
    }
}
