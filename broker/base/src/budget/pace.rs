//! Detects a client that holds a reservation and transfers too slowly. That is allowed while no other waits.

use std::future::{Future, pending};
use std::sync::OnceLock;

use quire_protocol::limits;
use tokio::time::{Instant, sleep_until};

use super::Account;

/// Tracks the progress of one network transfer, to detect a stall.
#[derive(Debug)]
pub struct StallDetector {
    /// How many bytes count as progress.
    step: usize,
    /// Bytes since the last progress.
    moved: usize,
    /// The start of the first wait after the last progress. A transfer that never waits reads no clock.
    since: OnceLock<Instant>,
}

/// The client is too slow, and must release its reservation.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the client sends or reads too slowly while other clients wait for the memory that it holds")]
pub struct Stalled;

impl StallDetector {
    /// Starts to measure a transfer of `len` bytes.
    pub fn new(len: usize) -> StallDetector {
        StallDetector { step: (len / limits::STALL_STEPS).max(1), moved: 0, since: OnceLock::new() }
    }

    /// Records that the client has transferred these bytes.
    pub fn record_progress(&mut self, bytes: usize) {
        self.moved += bytes;
        if self.moved >= self.step {
            self.moved = 0;
            self.since.take();
        }
    }

    /// Runs one read or write of a client with these accounts. Cancel-safe if `io` is. Fails if the transfer
    /// stalls first.
    pub async fn run_io<T>(&self, accounts: &[&Account], io: impl Future<Output = T>) -> Result<T, Stalled> {
        tokio::select! {
            biased;
            done = io => Ok(done),
            () = self.wait_for_stall(accounts) => Err(Stalled),
        }
    }

    /// Returns once progress has stopped for too long while others wait for a budget that `accounts` use.
    pub async fn wait_for_stall(&self, accounts: &[&Account]) {
        if accounts.is_empty() {
            return pending().await;
        }

        let since = *self.since.get_or_init(Instant::now);
        loop {
            // Always wait one interval, because the delay may have been the broker's and not the client's.
            let next_check = Instant::now() + limits::STALL_CHECK_INTERVAL;
            sleep_until(next_check.max(since + limits::STALL_TIME_MAX)).await;
            if accounts.iter().any(|account| account.blocks_others()) {
                return;
            }
        }
    }
}
