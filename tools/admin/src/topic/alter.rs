//! `quire topic alter`: changes a topic's settings, partition count or replication factor.

use clap::Args;
use quire_client::{Client, TopicAlteration};
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::output::{self, Palette};
use quire_command::topic::growth;
use quire_command::topic::record_loss::{self, NewSettings};
use quire_command::topic::replicas::ReplicaPlan;
use quire_command::topic::settings::{
    check_value, format_value, key_index_warning, setting_of, warn_of_missing_units,
};
use quire_command::{archive, connect};
use quire_protocol::topic_config::archive as archive_config;

use super::{format_headline, parse_key_value, topic_json};
use crate::question;
use crate::retry::retry_if_outcome_unknown;

/// Changes to a topic.
#[derive(Debug, Args)]
#[group(id = "change", required = true, multiple = true, args = ["partitions", "replicas", "config", "unset"])]
pub struct AlterArgs {
    /// Its name
    topic: String,
    /// Grow to this many partitions; keys map to other partitions from then on
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    partitions: Option<u32>,
    /// Replicas of each partition; waits until new replicas have all records
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    #[arg(alias = "replication-factor")]
    replicas: Option<u32>,
    /// A setting to change; may be repeated
    #[arg(short, long, alias = "add-config", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    config: Vec<(String, String)>,
    /// A setting to return to its default; may be repeated
    #[arg(long, alias = "delete-config", value_name = "KEY")]
    unset: Vec<String>,
    /// Do not ask before a change that deletes records, or moves the keys of a compacted or indexed topic; a script needs this for
    /// such a change
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(client: &Client, args: &AlterArgs) -> Result<(), Failure> {
    let mut alteration = TopicAlteration::new(&args.topic);
    if let Some(partitions) = args.partitions {
        alteration = alteration.partitions(partitions);
    }
    for (key, value) in &args.config {
        alteration = alteration.set(key, value);
    }
    for key in &args.unset {
        alteration = alteration.unset(key);
    }
    let has_settings = args.partitions.is_some() || !args.config.is_empty() || !args.unset.is_empty();
    let about = |error| connect::topic_failure(&args.topic, error);
    if has_settings {
        warn_of_missing_units(&args.config);
        confirm(client, args).await?;
        let admin = client.admin();
        retry_if_outcome_unknown(|| admin.alter_topic(alteration.clone())).await.map_err(about)?;
    }
    if let Some(replicas) = args.replicas {
        let topic = client.admin().describe_topic_metadata(&args.topic).await.map_err(about)?;
        ReplicaPlan::new(client, &topic, replicas as usize).await?.apply(client, output::note).await?;
    }
    let altered = client.admin().describe_topic(&args.topic).await.map_err(about)?;
    let warning = |(key, _): &(String, String)| key_index_warning(&altered, key, setting_of(&altered, key));
    if let Some(warning) = args.config.iter().find_map(warning) {
        output::note(warning);
    }
    if args.config.iter().any(|(key, _)| archive_config::is_setting(key)) {
        archive::warn_if_off(&client.admin(), &altered, true).await;
    }
    if args.output.json {
        return output::print_json(&topic_json(&altered));
    }
    output::print(&format!("altered {}\n", format_headline(&altered, Palette::stdout())))
}

/// Warns of deleted records and of moved keys, and fails unless the user accepts that.
async fn confirm(client: &Client, args: &AlterArgs) -> Result<(), Failure> {
    let admin = client.admin();
    // The alteration reports a missing topic or permission, and an invalid value.
    let Ok(topic) = admin.describe_topic_metadata(&args.topic).await else { return Ok(()) };
    let mut new = NewSettings::new();
    for (key, value) in &args.config {
        new.extend(check_value(&topic, key, value).ok().map(|value| (key.clone(), Some(value))));
    }
    for key in &args.unset {
        new.insert(key.clone(), record_loss::value_after_reset(&admin, &topic, key).await);
    }
    let mut warnings = record_loss::list_warnings(&admin, &topic, &new).await;
    if let Some(partitions) = args.partitions {
        warnings.extend(growth::warning(&admin, &topic, partitions, &new).await);
    }
    if warnings.is_empty() {
        return Ok(());
    }

    for warning in warnings {
        output::note(&format!("{} {warning}", Palette::stderr().warning("warning:")));
    }
    let mut values = Vec::from_iter(args.partitions.map(|count| format!("partitions to {count}")));
    values.extend(new.iter().map(|(key, value)| match value {
        Some(value) => format!("{key} to {}", format_value(key, value).as_ref().unwrap_or(value)),
        None => format!("{key} to its default"),
    }));
    match args.yes {
        true => Ok(()),
        false => question::require_confirmation(&format!("set {}?", values.join(", ")), "nothing changed"),
    }
}
