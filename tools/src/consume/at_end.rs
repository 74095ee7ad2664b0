//! Prints a notice once the consumer has caught up, so that an idle terminal does not look hung.

use std::io::{self, IsTerminal};
use std::time::Duration;

use quire_command::output;

const LOOK_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct AtEnd {
    /// Whether the notice is wanted and not yet printed.
    is_untold: bool,
}

impl AtEnd {
    /// The notice is enabled only if the command `follows` the topic on a terminal.
    pub(super) fn new(follows: bool) -> AtEnd {
        AtEnd { is_untold: follows && io::stderr().is_terminal() }
    }

    /// Waits until the next check is due. Never returns once the notice is printed or if it is disabled.
    pub(super) async fn look(&self) {
        match self.is_untold {
            true => tokio::time::sleep(LOOK_INTERVAL).await,
            false => std::future::pending().await,
        }
    }

    pub(super) fn tell_if(&mut self, is_at_end: bool) {
        if self.is_untold && is_at_end {
            output::note("reached the end: waiting for new records, Ctrl-C stops");
            self.is_untold = false;
        }
    }
}
