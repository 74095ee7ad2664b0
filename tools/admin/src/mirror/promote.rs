//! `quire mirror promote`: ends the copying, and makes mirrors writable.

use std::time::Duration;

use clap::Args;
use quire_client::mirror::{MirrorState, MirroredTopic, TopicSelection};
use quire_client::{Admin, Client};
use quire_command::advice;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::mirror::find_read_only;
use quire_command::mirror::losses::{
    describe_lost_keys, describe_split_sets, list_losses, list_restore_points, list_risks,
};
use quire_command::output::{self, Palette, counted, one_line};
use quire_command::time;
use quire_protocol::CollectBTree;

use super::{SelectionArgs, format_lines, format_warnings, json};
use crate::question;
use crate::waiting::Waiting;

/// Which mirrors to promote.
#[derive(Debug, Args)]
#[command(after_help = "\
Stop the source's producers and consumers first. The command waits until their last records and offsets are copied.
It can be repeated after an interruption. A promotion cannot be undone.

With --force and a Quire source, topics with transactions go back to their newest restore point.

Examples:
  quire mirror promote orders payments
  quire mirror promote --all
  quire mirror promote --all --force")]
pub struct PromoteArgs {
    #[command(flatten)]
    topics: SelectionArgs,
    /// Promote although the offsets of some groups cannot be copied, or the source may hide groups or topics
    #[arg(long, conflicts_with = "force")]
    accept_loss: bool,
    /// Promote without the source, and give up the records that were not copied
    #[arg(long)]
    force: bool,
    /// Keep the records after the restore points, although transactions may then be torn
    #[arg(long, requires = "force")]
    keep_all: bool,
    /// Do not ask; --force requires this without a terminal
    #[arg(short, long)]
    yes: bool,
    /// Stop waiting after this long, and exit with 1
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration, default_value = "5m")]
    timeout: Duration,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(client: &Client, args: &PromoteArgs) -> Result<Exit, Failure> {
    let (admin, selection) = (client.admin(), args.topics.selection());
    let describe = async || {
        Waiting::new(Some(args.timeout)).retry(async || admin.describe_mirrors(&selection).await).await
    };
    let mut before = describe().await?;
    if before.is_empty() {
        return Err(Failure::failed("nothing promoted: no mirror matches")
            .hint(format!("to list them: {}", advice!("mirror status"))));
    }
    let writable =
        before.iter().filter(|it| it.state == MirrorState::Writable).map(|it| it.name.clone()).collect_set();
    before.retain(|topic| topic.state != MirrorState::Writable && !topic.is_forced);
    // The broker checks a planned promotion, and refuses a loss.
    let mut warnings = if args.force && !before.is_empty() {
        confirm_force(&admin, args, &before).await?
    } else {
        Vec::new()
    };
    let shown = warnings.len();
    let promoted = promote(&admin, args, &selection, &mut warnings).await;
    note_warnings(&warnings[shown..]);
    promoted?;

    let mut topics = describe().await?;
    if args.output.json {
        return topics.iter().try_for_each(|topic| json::print_topic(topic, &warnings)).map(|()| Exit::Done);
    }
    let is_repeated = topics.iter().all(|topic| writable.contains(&topic.name));
    topics.retain(|topic| is_repeated || !writable.contains(&topic.name));
    let verb = if is_repeated { "already promoted:" } else { "promoted" };
    output::print(&format!(
        "{verb} {}\n{}{}",
        name_topics(&topics),
        format_lines(list_restore_points(&topics)),
        format_warnings(list_losses(&topics), Palette::stdout())
    ))?;
    if args.force {
        output::note(&format!(
            "keep the applications away from the source if it comes back; a Quire source can then run: {}",
            advice!("mirror return SOURCE --all --save DIR --profile OLD_SOURCE")
        ));
    } else {
        output::note(&format!(
            "paused producers, consumers without a group and hidden groups can still use the source: remove their permissions \
             there; {} reports records that arrive later",
            advice!("mirror compare")
        ));
    }
    output::note(&format!(
        "next: restart the applications with this cluster's address: {}",
        advice!("kafka client-config HOST:PORT --for LIBRARY")
    ));
    Ok(Exit::Done)
}

/// Shows the known consequences while the promotion can still be cancelled, and returns them.
async fn confirm_force(
    admin: &Admin,
    args: &PromoteArgs,
    topics: &[MirroredTopic],
) -> Result<Vec<String>, Failure> {
    let mut warnings = list_risks(topics, args.keep_all);
    warnings.extend(describe_lost_keys(admin, topics).await);
    let has_sets = topics.iter().flat_map(|topic| &topic.restore_point).any(|point| point.has_transactions);
    if has_sets && !args.topics.all {
        warnings.extend(describe_split_sets(topics, &find_read_only(admin, &TopicSelection::All).await));
    }
    note_warnings(&warnings);
    if !args.yes {
        question::require_confirmation(
            &format!("promote {} anyway?", name_topics(topics)),
            "nothing promoted",
        )?;
    }
    Ok(warnings)
}

/// Repeats the request until the topics are writable, and adds new warnings.
async fn promote(
    admin: &Admin,
    args: &PromoteArgs,
    topics: &TopicSelection,
    warnings: &mut Vec<String>,
) -> Result<(), Failure> {
    let mut waiting = Waiting::new(Some(args.timeout));
    let request = async || {
        if args.keep_all {
            admin.force_promote_mirrors_keeping_all(topics).await
        } else if args.force {
            admin.force_promote_mirrors(topics).await
        } else if args.accept_loss {
            admin.promote_mirrors_accepting_losses(topics).await
        } else {
            admin.promote_mirrors(topics).await
        }
    };
    loop {
        let mut promotion = waiting.retry(&request).await?;
        promotion.warnings.retain(|warning| !warnings.contains(warning));
        warnings.append(&mut promotion.warnings);
        let reason = match promotion.waiting_for.as_slice() {
            [] => return Ok(()),
            [only] => only.clone(),
            [first, others @ ..] => format!("{first} (and {})", counted(others.len() as u64, "more reason")),
        };
        if let Err(failure) = waiting.pause(&reason).await {
            let others = promotion.waiting_for.iter().skip(1).take(super::LINES_MAX);
            let failure = others.fold(failure, |failure, other| failure.hint(one_line(other)));
            return Err(failure.hint(format!(
                "repeat the command to continue; {} shows each topic's state",
                advice!("mirror status")
            )));
        }
    }
}

/// Prints every warning, because the command cannot show them again.
fn note_warnings(warnings: &[String]) {
    for warning in warnings {
        output::note(&format!("{} {}", Palette::stderr().warning("warning:"), one_line(warning)));
    }
}

fn name_topics(topics: &[MirroredTopic]) -> String {
    match topics.len() {
        1..=3 => Vec::from_iter(topics.iter().map(|topic| topic.name.as_str())).join(", "),
        count => counted(count as u64, "topic"),
    }
}
