//! `quire cluster defaults`: shows or changes the default settings of new topics.

use clap::Args;
use quire_client::Client;
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::output::{self, Align, Palette, Table};
use quire_command::topic::settings::warn_of_missing_units;

use crate::topic::parse_key_value;

/// Changes to the defaults; without any they are only shown.
#[derive(Debug, Args)]
#[command(after_help = "\
A topic gets the defaults when it is created, and keeps them: topics that exist do not change. Keys are the settings of topics,
\"partitions\" and \"replicas\". A topic never gets more replicas than there are brokers.

Examples:
  quire cluster defaults
  quire cluster defaults --set partitions=6 --set retention.ms=30d")]
pub struct DefaultsArgs {
    /// A default to change; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    set: Vec<(String, String)>,
    /// A default to return to the built-in one; may be repeated
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(client: &Client, args: &DefaultsArgs) -> Result<(), Failure> {
    warn_of_missing_units(&args.set);
    let defaults = client.admin().change_topic_defaults(args.set.clone(), args.unset.clone()).await?;
    if args.output.json {
        return output::print_json(
            &serde_json::json!({ "overrides": defaults.overrides, "values": defaults.values }),
        );
    }
    let mut table = Table::new(&[("SETTING", Align::Left), ("DEFAULT", Align::Left), ("", Align::Left)]);
    for (key, value) in defaults.values {
        let origin = match defaults.overrides.get(&key) {
            None => String::new(),
            Some(set) if set.parse::<u32>().is_ok() && *set != value => {
                format!("set to {set}, which needs more brokers")
            }
            Some(_) => "set for this cluster".to_owned(),
        };
        table.row(vec![key, value, origin]);
    }
    output::print(&table.render(Palette::stdout()))
}
