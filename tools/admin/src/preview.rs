//! The flags and the question of the commands that can cut off a running client, or open records to one.

use clap::Args;
use quire_client::Client;
use quire_client::access::{AccessChanges, AccessPreview};
use quire_command::failure::Failure;
use quire_command::{access_preview, output};

use crate::question;

/// How a command treats its effects on clients.
#[derive(Debug, Args)]
pub struct PreviewArgs {
    /// Only show whom this would cut off or let in
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask; after a warning, a script needs this
    #[arg(short, long)]
    pub(crate) yes: bool,
}

impl PreviewArgs {
    /// Prints the effects of the changes, and returns whether to make them.
    pub(crate) async fn review(&self, client: &Client, changes: AccessChanges) -> Result<bool, Failure> {
        self.decide(&access_preview::print(client, changes, self.dry_run).await)
    }

    /// Returns whether to make the changes. Fails if a warning is not accepted.
    pub(crate) fn decide(&self, preview: &AccessPreview) -> Result<bool, Failure> {
        if self.dry_run {
            output::note(match preview.warnings.is_empty() {
                true => "dry run: no warnings, and nothing was changed",
                false => "dry run: nothing was changed",
            });
            return Ok(false);
        }
        if !preview.warnings.is_empty() && !self.yes {
            question::require_confirmation("Continue?", "nothing was changed")?;
        }
        Ok(true)
    }
}
