//! Prints a notice once the consumer has caught up, so that an idle terminal does not look hung.

use std::io::{self, IsTerminal};
use std::time::Duration;

use quire_command::output;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct CaughtUpNotice {
    /// Whether the notice is wanted and not yet printed.
    is_pending: bool,
}

impl CaughtUpNotice {
    /// The notice is enabled only if the command `follows` the topic on a terminal.
    pub(super) fn new(follows: bool) -> CaughtUpNotice {
        CaughtUpNotice { is_pending: follows && io::stderr().is_terminal() }
    }

    /// Waits until the next check is due. Never returns once the notice is printed or if it is disabled.
    pub(super) async fn tick(&self) {
        match self.is_pending {
            true => tokio::time::sleep(POLL_INTERVAL).await,
            false => std::future::pending().await,
        }
    }

    pub(super) fn notify_if(&mut self, is_at_end: bool) {
        if self.is_pending && is_at_end {
            output::note("reached the end: waiting for new records, Ctrl-C stops");
            self.is_pending = false;
        }
    }
}
