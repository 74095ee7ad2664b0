//! `quire mirror`: copies topics from another cluster with their offsets, and switches over to the copy.

mod acls;
mod check;
mod compare;
mod json;
mod promote;
mod returning;
mod sources;
mod start;
mod status;

use clap::{Args, Subcommand};
use quire_client::mirror::TopicSelection;
use quire_command::CommandFuture;
use quire_command::choice::ClusterChoice;
use quire_command::failure::{Exit, Failure};
use quire_command::output::{Palette, one_line, thousands};
use quire_command::{connect, output};

pub(crate) use json::summary_json;
pub(crate) use status::format_sources;

/// The most lines of one list that are shown without `-v`.
const LINES_MAX: usize = 20;

/// Copy topics from another cluster.
#[derive(Debug, Subcommand)]
pub enum MirrorCommand {
    /// try a source's brokers and permissions, and list what would not carry over
    Check(check::CheckArgs),
    /// create read-only copies of a source's topics, and keep them up to date
    Start(start::StartArgs),
    /// show a source's permissions, and add them with --execute
    Acls(acls::AclsArgs),
    /// show the progress, lag and halts of mirrors
    Status(status::StatusArgs),
    /// compare records, settings and group offsets with the source's
    Compare(compare::CompareArgs),
    /// stop copying, and make the topics writable
    Promote(promote::PromoteArgs),
    /// after a failover, make this cluster the mirror of its former standby
    Return(returning::ReturnArgs),
}

/// The topics that a command changes.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct SelectionArgs {
    /// The topics' names
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// The topics whose names start with this
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// All topics, except internal ones
    #[arg(long)]
    all: bool,
}

impl SelectionArgs {
    fn selection(&self) -> TopicSelection {
        match &self.prefix {
            Some(prefix) => TopicSelection::Prefix(prefix.clone()),
            None if self.all => TopicSelection::All,
            None => TopicSelection::Named(self.topics.clone()),
        }
    }
}

/// Runs a `mirror` subcommand.
///
/// # Errors
/// If a request fails, or the output cannot be written.
pub fn run<'a>(choice: &'a ClusterChoice, command: &'a MirrorCommand) -> CommandFuture<'a> {
    Box::pin(execute(choice, command))
}

async fn execute(choice: &ClusterChoice, command: &MirrorCommand) -> Result<Exit, Failure> {
    match command {
        MirrorCommand::Check(args) => check::run(choice, args).await,
        MirrorCommand::Acls(args) => acls::run(choice, args).await,
        MirrorCommand::Compare(args) => compare::run(choice, args).await,
        MirrorCommand::Start(args) => {
            connect::with_client(choice, async |client| start::run(client, args).await).await
        }
        MirrorCommand::Status(args) => {
            connect::with_client(choice, async |client| status::run(client, args).await).await
        }
        MirrorCommand::Return(args) => {
            connect::with_client(choice, async |client| returning::run(client, args).await).await
        }
        MirrorCommand::Promote(args) => {
            connect::with_client(choice, async |client| promote::run(client, args).await).await
        }
    }
}

/// Formats warnings as lines that start with `!`.
pub(crate) fn format_warnings(warnings: impl IntoIterator<Item = String>, palette: Palette) -> String {
    format_lines(
        warnings
            .into_iter()
            .map(|it| palette.warning(&format!("! {}", one_line(&it))).into_owned())
            .collect(),
    )
}

/// Formats the first lines of a list, and counts the others.
fn format_lines(mut lines: Vec<String>) -> String {
    if lines.len() > LINES_MAX && !output::is_verbose() {
        let more = lines.drain(LINES_MAX - 1..).count();
        lines.push(format!("… and {} more, which -v shows", thousands(more as u64)));
    }
    lines.iter().map(|line| format!(" {line}\n")).collect()
}
