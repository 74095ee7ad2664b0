//! `quire group config`: shows or changes the settings of a group.

use std::collections::BTreeMap;

use clap::Args;
use quire_client::{Client, GroupSetting};
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::group::dead_letters;
use quire_command::output::{self, Align, Palette, Table};
use quire_command::{access_preview, advice};
use quire_protocol::CollectBTree;
use quire_protocol::quantity::Unit;
use serde_json::json;

use crate::topic::parse_key_value;

pub(crate) const OFFSET_RESET: &str = "share.auto.offset.reset";
const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
const COPIES_RECORDS: &str = "errors.deadletterqueue.copy.record.enable";

/// Changes to a group's settings; without any they are only shown.
#[derive(Debug, Args)]
#[command(after_help = "\
The settings apply to share groups and to members with group.protocol=consumer. They stay when the group is deleted.

Examples:
  quire group config mailers
  quire group config mailers --set share.auto.offset.reset=earliest --set share.record.lock.duration.ms=2m")]
pub struct ConfigArgs {
    /// Its name; the group need not exist [default: list the groups that have settings]
    group: Option<String>,
    /// A setting to change; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_key_value, requires = "group")]
    set: Vec<(String, String)>,
    /// A setting to return to its default; may be repeated
    #[arg(long, value_name = "KEY", requires = "group")]
    unset: Vec<String>,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(client: &Client, args: &ConfigArgs) -> Result<(), Failure> {
    let Some(group) = &args.group else { return list(client, args.output.json).await };
    if !args.set.is_empty() || !args.unset.is_empty() {
        preview_dead_letters(client, group, &args.set).await;
        warn_of_dropped_jobs(client, group, args).await;
        client.admin().alter_group_config(group, convert_units(&args.set)?, args.unset.clone()).await?;
    }
    if args.set.iter().any(|(name, _)| name == OFFSET_RESET)
        && let Some(warning) = warn_of_late_offset_reset(client, group).await
    {
        output::note(&format!("warning: {warning}"));
    }
    let mut settings = client.admin().group_config(group).await?;
    settings.retain(|setting| setting.has_effect || setting.is_set);
    if let Some(topic) = settings.iter().find(|it| it.name == DEAD_LETTER_TOPIC && !it.value.is_empty())
        && let Some(problem) = dead_letters::find_problem(&client.admin(), &topic.value).await
    {
        output::note(&format!("warning: {}   next: {}", problem.what, problem.todo));
    }
    if args.output.json {
        let pair = |setting: &GroupSetting| (setting.name.clone(), setting.value.clone());
        let overrides = settings.iter().filter(|setting| setting.is_set).map(pair).collect_map();
        let values = settings.iter().map(pair).collect_map();
        return output::print_json(&json!({ "name": group, "overrides": overrides, "values": values }));
    }
    let mut table = Table::new(&[("SETTING", Align::Left), ("VALUE", Align::Left), ("", Align::Left)]);
    for setting in settings {
        let note = match (setting.is_set, setting.has_effect) {
            (_, false) => "has no effect",
            (true, true) if setting.is_automatic => "set when the group was created",
            (true, true) => "set for this group",
            (false, true) => "",
        };
        table.row(vec![setting.name, output::one_line(&setting.value), note.to_owned()]);
    }
    output::print(&table.render(Palette::stdout()))
}

/// Returns a warning if [`OFFSET_RESET`] comes too late for partitions of the group, and the client may describe the group.
pub(crate) async fn warn_of_late_offset_reset(client: &Client, group: &str) -> Option<String> {
    let started = client.admin().group_report(group).await.ok()?.share?.partitions.len() as u64;
    (started > 0).then(|| {
        format!(
            "{OFFSET_RESET} does not apply to {} that the group has started, so skipped records stay skipped   \
             next: stop its members, then {}",
            output::counted(started, "partition"),
            advice!("group reset {} --to beginning", group)
        )
    })
}

async fn list(client: &Client, json: bool) -> Result<(), Failure> {
    let groups = client.admin().list_configured_groups().await?;
    if groups.is_empty() && !json {
        output::note(&format!(
            "no group has settings that you may see   next: {}",
            advice!("group config GROUP")
        ));
    }
    groups.iter().try_for_each(|group| match json {
        true => output::print_json(&json!({ "name": group })),
        false => output::print(&format!("{}\n", output::one_line(group))),
    })
}

/// Converts durations such as `2m` to milliseconds. The broker checks all values.
fn convert_units(given: &[(String, String)]) -> Result<BTreeMap<String, String>, Failure> {
    let mut set = BTreeMap::new();
    for (key, value) in given {
        let count = Unit::of(key).and_then(|unit| unit.count(value));
        if set.insert(key.clone(), count.map_or_else(|| value.clone(), |count| count.to_string())).is_some() {
            return Err(Failure::usage(format!("{key:?} is given twice")).hint("leave one out"));
        }
    }
    Ok(set)
}

/// Warns if the change takes the dead-letter topic from a share group.
async fn warn_of_dropped_jobs(client: &Client, group: &str, args: &ConfigArgs) {
    let is_removed = args.unset.iter().any(|key| key == DEAD_LETTER_TOPIC)
        || args.set.iter().any(|(key, value)| key == DEAD_LETTER_TOPIC && value.trim().is_empty());
    if is_removed
        && let Ok(report) = client.admin().group_report(group).await
        && report.share.is_some_and(|share| share.dead_letter_topic.is_some())
    {
        output::note(
            "warning: without a dead-letter topic the group drops every job that fails, also those that wait for their letters now",
        );
    }
}

/// Warns if the new settings have records copied into a dead-letter topic that more users may read.
async fn preview_dead_letters(client: &Client, group: &str, set: &[(String, String)]) {
    if !set.iter().any(|(key, _)| [DEAD_LETTER_TOPIC, COPIES_RECORDS].contains(&key.as_str())) {
        return;
    }
    let admin = client.admin();
    let current = admin
        .group_config(group)
        .await
        .unwrap_or_default()
        .into_iter()
        .map(|setting| (setting.name, setting.value));
    let settings = current.chain(set.iter().cloned()).collect_map();
    let has_copies = settings.get(COPIES_RECORDS).is_some_and(|value| value.eq_ignore_ascii_case("true"));
    if let Some(letters) = settings.get(DEAD_LETTER_TOPIC).filter(|name| has_copies && !name.is_empty())
        && let Ok(described) = admin.describe_group(group).await
    {
        for topic in &described.summary.topics {
            access_preview::print(client, access_preview::copy_of(topic, letters), false).await;
        }
    }
}
