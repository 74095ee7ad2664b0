//! `quire group delete`: deletes groups, or their offsets in some topics.

use clap::Args;
use quire_client::Client;
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::group::deletion::GroupDeletion;
use quire_command::output::{self, counted, one_line};
use serde::Serialize;

use crate::question;

/// Groups to delete.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quire group delete billing
  quire group delete billing --topic orders-v1")]
pub struct DeleteArgs {
    /// Their names
    #[arg(required = true)]
    groups: Vec<String>,
    /// Delete only the offsets of this topic, to which no member may subscribe; may be repeated
    #[arg(short, long, value_name = "TOPIC")]
    topic: Vec<String>,
    /// Do not ask; a script needs this only if a group has unread records
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    output: JsonArg,
}

#[derive(Serialize)]
struct DeletedJson<'a> {
    name: &'a str,
    deleted: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    topics: Option<Vec<&'a String>>,
}

pub(super) async fn run(client: &Client, args: &DeleteArgs) -> Result<(), Failure> {
    let mut plans = Vec::new();
    for name in &args.groups {
        plans.push(GroupDeletion::plan(client, name, &args.topic).await?);
    }

    plans.iter().flat_map(|plan| plan.needs.lines()).for_each(|line| output::note(&line));
    let is_needed = plans.iter().any(|plan| !plan.needs.warnings.is_empty());
    if !args.yes && (is_needed || question::is_interactive()) {
        question::require_confirmation(&prompt(args, &plans), "nothing deleted")?;
    }

    for plan in &plans {
        plan.apply(client).await?;
        print(args, plan)?;
    }
    Ok(())
}

fn prompt(args: &DeleteArgs, plans: &[GroupDeletion]) -> String {
    let noun = if plans.len() == 1 { "group" } else { "groups" };
    let groups = Vec::from_iter(plans.iter().map(|plan| one_line(&plan.group))).join(", ");
    let partitions = counted(plans.iter().map(|plan| plan.partitions).sum(), "partition");
    match args.topic.is_empty() {
        true => format!("delete {noun} {groups} and the offsets of {partitions}?"),
        false => {
            format!("delete the offsets of {noun} {groups} in {partitions} of {}?", args.topic.join(", "))
        }
    }
}

fn print(args: &DeleteArgs, plan: &GroupDeletion) -> Result<(), Failure> {
    let is_whole = args.topic.is_empty();
    if args.output.json {
        let topics = (!is_whole).then(|| plan.topics.values().collect());
        return output::print_json(&DeletedJson { name: &plan.group, deleted: is_whole, topics });
    }

    let group = one_line(&plan.group);
    let topics = Vec::from_iter(plan.topics.values().map(String::as_str)).join(", ");
    output::print(&match is_whole {
        true => format!("deleted group {group}\n"),
        false if topics.is_empty() => format!("group {group} has no offsets in {}\n", args.topic.join(", ")),
        false => format!("deleted the offsets of group {group} in {topics}\n"),
    })
}
