//! `quire group`: list, describe, explain, dismiss, config, reset, retry, pause, resume, delete.

pub(crate) mod config;
mod delete;
mod dismiss;
mod pause;
mod reset;
mod retry;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::{Args, Subcommand};
use futures_util::{StreamExt, stream};
use quire_client::{Client, GroupPause, GroupSummary, Groups};
use quire_command::CommandFuture;
use quire_command::advice;
use quire_command::choice::ClusterChoice;
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::group::explain::{self, Finding, Severity, Snapshot};
use quire_command::group::running::find_paused;
use quire_command::group::{compacted_topics, snapshot, state_name, stuck};
use quire_command::output::{self, Align, Palette, Table, thousands};
use quire_protocol::CollectBTree;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use crate::retry::retry_until_complete;

/// The time between the two snapshots that `explain` compares.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);

/// How many groups `list` describes at once; `LIST_TIMEOUT` limits the total time.
const DESCRIBES_AT_ONCE: usize = 32;
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// What to do with groups.
#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// List groups
    List(JsonArg),
    /// Show a group's members, their partitions, and their lag
    Describe(DescribeArgs),
    /// Say why a group is stuck or slow, and what to do
    Explain(ExplainArgs),
    /// Dismiss the losses that a group's explanation and the status report
    Dismiss(dismiss::DismissArgs),
    /// Show or change a group's settings
    Config(config::ConfigArgs),
    /// Move a group to another position, or undo its last reset
    Reset(reset::ResetArgs),
    /// Give a group its dead letters again, or give them up
    Retry(retry::RetryArgs),
    /// Take all partitions from a group's members, which keep running
    Pause(pause::PauseArgs),
    /// End a group's pause, or cancel its unfinished reset
    Resume(pause::PauseArgs),
    /// Delete groups that have no members, or a group's offsets in one topic
    Delete(delete::DeleteArgs),
}

/// Groups to describe.
#[derive(Debug, Args)]
pub struct DescribeArgs {
    /// Their names
    #[arg(required = true)]
    groups: Vec<String>,
    #[command(flatten)]
    output: JsonArg,
}

/// A group to explain.
#[derive(Debug, Args)]
pub struct ExplainArgs {
    /// Its name
    group: String,
    #[command(flatten)]
    output: JsonArg,
}

/// Runs a `group` subcommand.
///
/// # Errors
/// If a request to any coordinator fails, the group does not exist, or the output cannot be written.
pub fn run<'a>(choice: &'a ClusterChoice, command: &'a GroupCommand) -> CommandFuture<'a> {
    Box::pin(execute(choice, command))
}

async fn execute(choice: &ClusterChoice, command: &GroupCommand) -> Result<Exit, Failure> {
    let work = async |client: &Client| {
        match command {
            GroupCommand::List(args) => list(client, args.json).await,
            GroupCommand::Describe(args) => describe(client, args).await,
            GroupCommand::Explain(args) => explain_group(client, args).await,
            GroupCommand::Dismiss(args) => dismiss::run(client, args).await,
            GroupCommand::Config(args) => config::run(client, args).await,
            GroupCommand::Reset(args) => reset::run(client, args).await,
            GroupCommand::Retry(args) => return Box::pin(retry::run(client, args)).await,
            GroupCommand::Pause(args) => pause::pause(client, args).await,
            GroupCommand::Resume(args) => pause::resume(client, args).await,
            GroupCommand::Delete(args) => delete::run(client, args).await,
        }
        .map(|()| Exit::Done)
    };
    connect::with_client(choice, work).await
}

async fn list(client: &Client, json: bool) -> Result<(), Failure> {
    let admin = client.admin();
    let (mut groups, share_groups) =
        retry_until_complete(|| admin.list_groups_with_types(), |(listed, _)| listed.unknown.is_empty())
            .await?;
    let losses = timeout_at(Instant::now() + LIST_TIMEOUT, admin.list_groups_with_losses());
    let (paused, with_losses, ()) =
        tokio::join!(find_paused(&admin), losses, fill_in_topics(client, &mut groups.groups));
    let with_losses = with_losses.ok().and_then(Result::ok).unwrap_or_default();
    match json {
        true => groups.groups.iter().try_for_each(|group| {
            output::print_json(&summary_json(group, &share_groups, paused.get(&group.name), &with_losses))
        })?,
        false => print_list(&groups, &share_groups, &paused, &with_losses)?,
    }
    if groups.unknown.is_empty() {
        return Ok(());
    }
    let missing = Failure::failed("groups may be missing: not every broker listed its groups");
    let missing = groups.unknown.iter().fold(missing, |missing, why| missing.hint(why));
    Err(missing.hint(format!("see which brokers are there: {}", advice!("cluster status"))))
}

/// Fills in the topics of empty groups from their committed offsets.
async fn fill_in_topics(client: &Client, groups: &mut [GroupSummary]) {
    let admin = client.admin();
    let until = Instant::now() + LIST_TIMEOUT;
    let idle = groups.iter_mut().filter(|group| group.topics.is_empty());
    let describes = idle.map(async |group| {
        if let Ok(Ok(described)) = timeout_at(until, admin.describe_group(&group.name)).await {
            let topics = described.offsets.into_iter().map(|offset| offset.topic).collect_set();
            group.topics = topics.into_iter().collect();
        }
    });
    stream::iter(describes).buffer_unordered(DESCRIBES_AT_ONCE).collect::<()>().await;
}

fn print_list(
    groups: &Groups,
    share_groups: &BTreeSet<String>,
    paused: &BTreeMap<String, GroupPause>,
    with_losses: &BTreeSet<String>,
) -> Result<(), Failure> {
    if groups.groups.is_empty() {
        if groups.unknown.is_empty() {
            output::note(&format!(
                "no groups yet, or none that you may join   next: {}",
                advice!("consume TOPIC --group NAME")
            ));
        }
        return Ok(());
    }
    let mut columns = vec![
        ("GROUP", Align::Left),
        ("STATE", Align::Left),
        ("MEMBERS", Align::Right),
        ("GENERATION", Align::Right),
        ("TOPICS", Align::Left),
    ];
    if !share_groups.is_empty() {
        columns.insert(1, ("TYPE", Align::Left));
    }
    let mut table = Table::new(&columns).optional_columns(&["GENERATION", "MEMBERS", "STATE"]);
    for group in &groups.groups {
        let mut cells = vec![
            output::one_line(&group.name),
            match paused.get(&group.name) {
                Some(pause) => format!("paused by {}", output::one_line(&pause.by)),
                None => state_name(group.state).to_owned(),
            },
            thousands(group.members.into()),
            group.generation.to_string(),
            output::list(&group.topics),
        ];
        if !share_groups.is_empty() {
            cells.insert(1, type_name(group, share_groups).to_owned());
        }
        table.row(cells);
    }

    let mut text = table.render(Palette::stdout());
    for group in with_losses {
        let explain = advice!("group explain {}", group);
        text.push_str(&format!(" ! group {} has lost records → {explain}\n", output::one_line(group)));
    }
    output::print(&text)
}

fn type_name(group: &GroupSummary, share_groups: &BTreeSet<String>) -> &'static str {
    if share_groups.contains(&group.name) { "share" } else { "consumer" }
}

async fn describe(client: &Client, args: &DescribeArgs) -> Result<(), Failure> {
    for (index, name) in args.groups.iter().enumerate() {
        let snapshot = snapshot(client, name).await?;
        if args.output.json {
            output::print_json(&table::to_json(&snapshot))?;
            continue;
        }
        let compacted = compacted_topics(client, &snapshot).await;
        let gap = if index == 0 { "" } else { "\n" };
        output::print(&format!("{gap}{}", table::format_group(&snapshot, &compacted, Palette::stdout())))?;
    }
    Ok(())
}

async fn explain_group(client: &Client, args: &ExplainArgs) -> Result<(), Failure> {
    let earlier = snapshot(client, &args.group).await?;
    // Rates need a second snapshot, and matter only if there is lag.
    let has_lag = earlier.progress.iter().any(|progress| progress.log.as_ref().is_ok_and(|log| log.lag > 0));
    let now = match has_lag && !earlier.group.members.is_empty() {
        true => {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            snapshot(client, &args.group).await?
        }
        false => earlier.clone(),
    };
    let mut findings = explain::explain(&earlier, &now);
    findings.extend(stuck::StuckRecords::default().find(client, &now).await);
    if args.output.json {
        return output::print_json(&explanation_json(&now, &findings));
    }
    output::print(&format_findings(&now, &findings, Palette::stdout()))
}

fn format_findings(snapshot: &Snapshot, findings: &[Finding], palette: Palette) -> String {
    let mut text = format!("{}\n", table::format_headline(snapshot, palette));
    if findings.is_empty() {
        text.push_str(&format!("{}\n", palette.good("nothing is wrong")));
        return text;
    }
    for finding in findings {
        let mark = match finding.weight {
            Severity::Stuck => palette.bad("✗"),
            Severity::Slow | Severity::Failed => palette.warning("!"),
            Severity::Note => palette.dim("·"),
        };
        text.push_str(&format!("{mark} {}\n    → {}\n", finding.what, finding.todo));
    }
    text
}

#[derive(Serialize)]
pub(crate) struct PauseJson {
    by: String,
    at_ms: i64,
}

impl From<&GroupPause> for PauseJson {
    fn from(pause: &GroupPause) -> PauseJson {
        PauseJson { by: pause.by.clone(), at_ms: pause.at.0 }
    }
}

fn summary_json(
    group: &GroupSummary,
    share_groups: &BTreeSet<String>,
    pause: Option<&GroupPause>,
    with_losses: &BTreeSet<String>,
) -> Value {
    json!({
        "name": group.name,
        "state": state_name(group.state),
        "generation": group.generation,
        "members": group.members,
        "topics": group.topics,
        "type": type_name(group, share_groups),
        "paused": pause.map(PauseJson::from),
        "has_losses": with_losses.contains(&group.name),
    })
}

fn explanation_json(snapshot: &Snapshot, findings: &[Finding]) -> Value {
    let group = &snapshot.group.summary;
    let findings =
        findings.iter().map(|it| json!({ "weight": it.weight.name(), "what": it.what, "todo": it.todo }));
    json!({ "name": group.name, "state": state_name(group.state), "findings": Value::from_iter(findings) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::assert_json;
    use quire_command::group::sample;

    #[test]
    fn json_keeps_its_fields() {
        let mut beyond_end = sample::progress(0, 30, 10, 0, None);
        beyond_end.committed = Some(quire_client::Offset(31));
        let snapshot = sample::snapshot(vec![sample::member("a", &[0])], vec![beyond_end]);

        let (summary, none) = (&snapshot.group.summary, BTreeSet::new());
        let named = [summary.name.clone()].collect_set();
        let summaries =
            [summary_json(summary, &named, None, &none), summary_json(summary, &none, None, &named)];
        assert_json("group-list", summaries);

        let mut finding = explain::explain(&snapshot, &snapshot).remove(0);
        (finding.weight, finding.what, finding.todo) = (Severity::Slow, "what".into(), "todo".into());
        assert_json("group-explain", [explanation_json(&snapshot, &[finding])]);
    }
}
