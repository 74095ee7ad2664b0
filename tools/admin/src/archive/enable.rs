//! `quire archive enable`: enables the archive, for every present and later topic that has not opted out.

use clap::Args;
use quire_client::{Admin, Client, TopicAlteration};
use quire_command::advice;
use quire_command::archive::local_text;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output::{self, counted};
use quire_protocol::is_internal_topic;
use quire_protocol::topic_config::archive::ENABLE;

use crate::question;

/// How to confirm.
#[derive(Debug, Args)]
#[command(after_help = "\
Every broker must be running, with the same bucket in its section [archive].
All present and later topics are archived, except those with remote.storage.enable=false.
Until this command, the topics' settings for the archive have no effect. Repeating it checks the brokers' buckets again.
In a cluster on copied data directories, it takes the archive over from the original.

Examples:
  quire archive enable
  quire archive enable --per-topic")]
pub struct EnableArgs {
    /// Archive only the topics that set remote.storage.enable=true
    #[arg(long)]
    per_topic: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(client: &Client, args: &EnableArgs) -> Result<Exit, Failure> {
    let admin = client.admin();
    let before = admin.describe_archive(&[]).await?;
    let default = admin.topic_defaults().await?.overrides.remove(ENABLE);
    if args.per_topic && default.as_deref() == Some("true") {
        let warning =
            format!("this changes the default of {ENABLE} to false, so later topics are not archived");
        question::accept_warnings(&[warning], args.yes, "nothing was changed")?;
    }
    if !args.per_topic && default.as_deref() == Some("false") {
        output::note(&format!(
            "only topics with {ENABLE}=true are archived, because the default is false; \
             to archive all topics, repeat this command after: {}",
            advice!("cluster defaults --unset remote.storage.enable")
        ));
    }

    let added = if args.per_topic { Vec::new() } else { find_omitted_topics(&admin).await? };
    if !added.is_empty() {
        output::note(&format!("this sets {ENABLE}=true on {}", counted(added.len() as u64, "topic")));
    }
    if before.is_enabled && !added.is_empty() && !args.yes {
        question::require_confirmation("Archive these topics too?", "nothing was changed")?;
    }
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
    admin.enable_archive().await?;

    // The default comes first, so that it covers a topic that is created meanwhile.
    if args.per_topic || default.is_none() {
        admin.change_topic_defaults([(ENABLE.to_owned(), (!args.per_topic).to_string())], []).await?;
    }
    let added = find_omitted_topics(&admin).await?;
    for topic in &added {
        let altered = admin.alter_topic(TopicAlteration::new(topic).set(ENABLE, "true")).await;
        altered.map_err(|error| Failure::from(error).context(&format!("topic {topic}")))?;
    }

    let url = before.url.unwrap_or_default();
    let topics = Vec::from_iter(before.topics.iter().map(|it| &it.name).chain(&added));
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
            match args.per_topic {
                true => advice!("topic alter TOPIC --config remote.storage.enable=true"),
                false => advice!("archive checkpoint"),
            }
        ));
    }
    Ok(Exit::Done)
}

/// Returns the topics that are not archived, although neither their own setting nor the cluster's default says so.
pub(super) async fn find_omitted_topics(admin: &Admin) -> Result<Vec<String>, Failure> {
    if admin.topic_defaults().await?.overrides.get(ENABLE).is_some_and(|value| value == "false") {
        return Ok(Vec::new());
    }
    let mut topics = admin.describe_all_topics().await?;
    topics.retain(|topic| !is_internal_topic(&topic.name) && !topic.config.contains_key(ENABLE));
    Ok(topics.into_iter().map(|topic| topic.name).collect())
}
