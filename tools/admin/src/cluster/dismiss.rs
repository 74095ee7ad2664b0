//! `quire cluster dismiss`: removes events from the status and from the alerts.

use clap::Args;
use quire_client::{Client, Severity};
use quire_command::cluster::brokers::stored_events;
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::group::losses;
use quire_command::output::{self, one_line};
use serde_json::json;

/// The events to dismiss.
#[derive(Debug, Args)]
#[command(after_help = "\
An event says that records may have been lost or skipped. 'quire cluster status' shows it, and fails, until it is dismissed.

Examples:
  quire cluster dismiss 3
  quire cluster dismiss --all")]
pub struct DismissArgs {
    /// Their numbers, from the status
    #[arg(value_name = "NUMBER", required_unless_present = "all")]
    numbers: Vec<u64>,
    /// Dismiss every event, and the losses of all groups
    #[arg(long, conflicts_with = "numbers")]
    all: bool,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(client: &Client, args: &DismissArgs) -> Result<(), Failure> {
    let report = client.admin().cluster_report().await?;
    let stored = stored_events(&report)?.into_iter().map(|(number, finding)| (number, &finding.summary));
    let chosen = Vec::from_iter(stored.filter(|(number, _)| args.all || args.numbers.contains(number)));
    let numbers = Vec::from_iter(chosen.iter().map(|(number, _)| *number));
    if !numbers.is_empty() {
        client.admin().dismiss_events(&numbers).await?;
    }
    for (number, summary) in &chosen {
        match args.output.json {
            true => output::print_json(&json!({ "event": number, "summary": summary }))?,
            false => output::print(&format!("dismissed event {number}: {}\n", one_line(summary)))?,
        }
    }

    let groups =
        report.findings.iter().filter_map(|finding| Some((finding.group.as_ref()?, &finding.summary)));
    let groups = if args.all { Vec::from_iter(groups) } else { Vec::new() };
    for (group, summary) in &groups {
        losses::dismiss(client, group).await?;
        match args.output.json {
            true => output::print_json(&json!({ "event": null, "summary": summary }))?,
            false => output::print(&format!("dismissed: {}\n", one_line(summary)))?,
        }
    }

    // A repeated command succeeds, so that a script can run twice.
    for number in args.numbers.iter().filter(|number| !numbers.contains(number)) {
        output::note(&format!(
            "there is no event {number}: it was dismissed, or a repetition has replaced it"
        ));
    }
    let unstored = report
        .findings
        .iter()
        .find(|finding| finding.severity == Severity::Event && finding.event_at.is_none());
    match unstored {
        Some(finding) if args.all => {
            Err(Failure::failed(format!("an event is not stored yet: {}", one_line(&finding.summary)))
                .hint("repeat the command"))
        }
        None if args.all && chosen.is_empty() && groups.is_empty() => {
            output::note("there are no events");
            Ok(())
        }
        _ => Ok(()),
    }
}
