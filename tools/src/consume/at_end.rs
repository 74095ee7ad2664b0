//! Says once that everything was read and new records are waited for: a terminal that shows nothing looks like one that hangs.

use std::io::{self, IsTerminal};
use std::time::Duration;

use quire_command::output;

/// Between two looks whether everything was read.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct AtEnd {
    /// Whether somebody wants to be told and was not yet.
    is_untold: bool,
}

impl AtEnd {
    /// `follows`: whether the command waits there. It is told on a terminal only.
    pub(super) fn new(follows: bool) -> AtEnd {
        AtEnd { is_untold: follows && io::stderr().is_terminal() }
    }

    /// Returns when it is time to look; never after it was told.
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
