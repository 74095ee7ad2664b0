//! Unreadable batches: a command reports each one, skips it, and exits with code 1.

use quire_client::ConsumeError;
use quire_command::failure::{Exit, Failure};
use quire_command::output::{self, thousands};

#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct SkippedBatches(u64);

impl SkippedBatches {
    /// Counts an unreadable batch and warns of it. Returns any other error.
    pub(crate) fn count_or_fail(&mut self, error: ConsumeError) -> Result<(), Failure> {
        let ConsumeError::UnreadableBatch { last_offset, .. } = &error else { return Err(error.into()) };
        output::note(&format!("warning: {error}\n  going on at offset {}", last_offset.0 + 1));
        self.0 += 1;
        Ok(())
    }

    /// Prints the total and turns success into failure if any batch was skipped.
    pub(crate) fn exit_code(self, exit: Exit) -> Exit {
        if self.0 == 0 {
            return exit;
        }
        let noun = if self.0 == 1 { "batch" } else { "batches" };
        output::note(&format!("{} unreadable {noun} skipped", thousands(self.0)));
        if exit == Exit::Done { Exit::Failed } else { exit }
    }
}
