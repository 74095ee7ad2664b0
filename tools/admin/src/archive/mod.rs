//! `quire archive`: keeps topics' history in object storage, and restores a cluster from it.

mod checkpoint;
mod enable;
mod location;
mod points;
mod prune;
mod restore;
mod status;
mod verify;

use clap::Subcommand;
use quire_command::CommandFuture;
use quire_command::choice::ClusterChoice;
use quire_command::connect;
use quire_command::failure::{Exit, Failure};

pub(crate) use status::ArchiveJson;

/// Keep history in object storage.
#[derive(Debug, Subcommand)]
pub enum ArchiveCommand {
    /// check the brokers' bucket, and start archiving all present and later topics
    Enable(enable::EnableArgs),
    /// store a restore point of the present moment
    Checkpoint(checkpoint::CheckpointArgs),
    /// show what is archived, what waits, and why
    Status(status::StatusArgs),
    /// download and check every archived record, without a broker
    Verify(verify::VerifyArgs),
    /// list the restore points, without a broker
    Points(points::PointsArgs),
    /// bring back one topic, or a lost cluster's topics into this new cluster
    Restore(restore::RestoreArgs),
    /// remove what no cluster needs from a lost cluster's folder, without a broker
    Prune(prune::PruneArgs),
}

/// Runs an `archive` subcommand.
///
/// # Errors
/// If a request fails, or the output cannot be written.
pub fn run<'a>(choice: &'a ClusterChoice, command: &'a ArchiveCommand) -> CommandFuture<'a> {
    Box::pin(execute(choice, command))
}

async fn execute(choice: &ClusterChoice, command: &ArchiveCommand) -> Result<Exit, Failure> {
    match command {
        ArchiveCommand::Verify(args) => verify::run(args).await,
        ArchiveCommand::Points(args) => points::run(choice, args).await,
        ArchiveCommand::Prune(args) => prune::run(args).await,
        ArchiveCommand::Enable(args) => {
            connect::with_client(choice, async |client| enable::run(client, args).await).await
        }
        ArchiveCommand::Checkpoint(args) => {
            connect::with_client(choice, async |client| checkpoint::run(client, args).await).await
        }
        ArchiveCommand::Restore(args) => restore::run(choice, args).await,
        ArchiveCommand::Status(args) => {
            connect::with_client(choice, async |client| status::run(client, args).await).await
        }
    }
}
