//! `quire archive enable`: lists the topics whose stored settings will take effect, and enables the archive.

use clap::Args;
use quire_client::Client;
use quire_command::advice;
use quire_command::archive::local_text;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output::{self, counted};

use crate::question;

/// How to confirm.
#[derive(Debug, Args)]
#[command(after_help = "\
Every broker must be running, with the same bucket in its section [archive].
Until this command, the topics' settings for the archive have no effect. Repeating it checks the brokers' buckets again.
In a cluster on copied data directories, it takes the archive over from the original.

Examples:
  quire archive enable")]
pub struct EnableArgs {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(client: &Client, args: &EnableArgs) -> Result<Exit, Failure> {
    let before = client.admin().describe_archive(&[]).await?;
    if !before.is_enabled {
        for topic in &before.topics {
            output::note(&format!(
                "{} has remote.storage.enable; on disk: {}",
                topic.name,
                local_text(topic)
            ));
        }
        // Without a URL the broker refuses, and says why.
        if let Some(url) = before.url.as_ref().filter(|_| !args.yes) {
            let question = format!("Enable the archive in {url}? This cannot be undone.");
            question::require_confirmation(&question, "the archive is not enabled")?;
        }
    }

    let takes_over = before.is_read_only;
    if takes_over {
        output::note(
            "this cluster runs on copied data directories; if it takes the archive over, the original must never run again",
        );
        if !args.yes {
            question::require_confirmation("Take the archive over?", "the archive is not taken over")?;
        }
    }
    client.admin().enable_archive().await?;
    let (url, topics) =
        (before.url.unwrap_or_default(), Vec::from_iter(before.topics.iter().map(|it| &it.name)));
    if args.output.json {
        output::print_json(
            &serde_json::json!({ "url": url, "was_enabled": before.is_enabled, "topics": topics }),
        )?;
    } else {
        let state = if takes_over {
            "is taken over"
        } else if before.is_enabled {
            "was enabled already"
        } else {
            "is enabled"
        };
        let topics = counted(topics.len() as u64, "topic");
        output::print(&format!(
            "the archive {state}, for {topics}; every broker can use {}\n",
            output::one_line(&url)
        ))?;
        output::note(&format!(
            "next: {}",
            advice!("topic alter TOPIC --config remote.storage.enable=true --config local.retention.ms=1h")
        ));
    }
    Ok(Exit::Done)
}
