//! `quire group retry`: gives a group its dead letters again.

use clap::Args;
use quire_client::Client;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::group::retry::{self, Plan, Request};
use quire_command::letters::RunOptions;
use quire_command::letters::report::{self, RunJson};
use quire_command::letters::run::Run;
use quire_command::output::{self, counted, one_line};
use quire_command::record::filter::FilterArgs;
use quire_command::signals::StopSignals;
use serde::Serialize;

use crate::question;

/// The dead letters to retry.
#[derive(Debug, Args)]
#[command(after_help = "\
A worker pool, a share group with Rust workers and 'quire consume' get their retries through the topic dlq.GROUP.retries, which no
other group reads. The retries of another share group go to their origin, which needs consent if another group reads that topic.

The filters see the stored bytes of a letter. The letters that are not selected stay outstanding, and may get new offsets. You can
stop the command at any time: the next run takes the remaining letters.

Examples:
  quire group retry billing --dry-run
  quire group retry billing --error timeout
  quire group retry billing --key order-7 --give-up")]
pub struct RetryArgs {
    /// The group that has failed
    group: String,
    /// Take the letters from this topic, if the group's program has chosen its own dead-letter topic
    #[arg(long)]
    topic: Option<String>,
    /// Only dead letters whose error contains this text
    #[arg(long, value_name = "TEXT")]
    error: Option<String>,
    #[command(flatten)]
    filter: FilterArgs,
    /// Finish the letters without a retry, so that the brokers delete them
    #[arg(long, conflicts_with_all = ["overwrite_keys", "trust_letters"])]
    give_up: bool,
    /// Let retries that go to their origin replace newer values of their keys in compacted and key-indexed topics
    #[arg(long)]
    overwrite_keys: bool,
    /// Also retry letters that cannot be checked against their originals, or that differ from them
    #[arg(long)]
    trust_letters: bool,
    /// Only check the letters, and show what would be sent
    #[arg(long)]
    dry_run: bool,
    /// Do not ask; a script needs this only with --give-up, or if another group would get the records again
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    output: JsonArg,
}

#[derive(Serialize)]
struct RetryJson<'a> {
    group: &'a str,
    dry_run: bool,
    retry_topic: Option<String>,
    topics: Vec<RunJson<'a>>,
}

pub(super) async fn run(client: &Client, args: &RetryArgs) -> Result<Exit, Failure> {
    let request = Request {
        group: args.group.clone(),
        topic: args.topic.clone(),
        filter: args.filter.clone(),
        error: args.error.clone(),
        gives_up: args.give_up,
        until: None,
    };
    let plan = retry::plan(client, &request).await?;
    question::accept_warnings(&plan.warnings, args.yes || args.dry_run, "nothing was sent")?;
    if !args.dry_run {
        if args.give_up && !args.yes && plan.count() > 0 {
            let question = format!("give up {}?", counted(plan.count(), "dead letter"));
            question::require_confirmation(&question, "nothing was given up")?;
        }
        plan.prepare(&client.admin()).await?;
    }

    let mut runs = Vec::new();
    let outcome = run_all(client, args, &plan, &mut runs).await;
    let printed = print(args, &plan, &runs, &outcome);
    let is_complete = outcome?;
    printed?;
    Ok(match (is_complete, runs.iter().any(|run| run.tally().has_unsent())) {
        (false, _) => Exit::Interrupted,
        (true, true) => Exit::Failed,
        (true, false) => Exit::Done,
    })
}

/// Returns false if the user has interrupted it.
async fn run_all(
    client: &Client,
    args: &RetryArgs,
    plan: &Plan,
    runs: &mut Vec<Run>,
) -> Result<bool, Failure> {
    let options = RunOptions {
        group: Some(args.group.clone()),
        is_dry_run: args.dry_run,
        may_overwrite_keys: args.overwrite_keys,
        trusts_letters: args.trust_letters,
        ..RunOptions::default()
    };
    let mut stop = StopSignals::listen_with_hangup()?;
    for (topic, selection) in &plan.topics {
        let mut run = tokio::select! {
            run = Run::start(client, topic.clone(), selection, &plan.action, &options) => run?,
            () = stop.stop() => return Ok(false),
        };
        let outcome = run.complete(selection, stop.stop(), |_| ()).await;
        run.end().await;
        runs.push(run);
        if !outcome? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn print(
    args: &RetryArgs,
    plan: &Plan,
    runs: &[Run],
    outcome: &Result<bool, Failure>,
) -> Result<(), Failure> {
    if args.output.json {
        let topics = runs.iter().map(report::to_json).collect();
        output::print_json(&RetryJson {
            group: &args.group,
            dry_run: args.dry_run,
            retry_topic: plan.retry_topic(),
            topics,
        })?;
    }
    for run in runs.iter().filter(|run| run.tally().records() > 0 || run.tally().has_unsent()) {
        if !args.output.json {
            report::print_tables(run)?;
        }
        report::print_notes(run.tally(), &format!(", from {}", run.topic().name()));
    }

    match outcome {
        Ok(false) => output::note("interrupted; the other letters stay outstanding"),
        Ok(true) if plan.count() == 0 => {
            let is_filtered = args.error.is_some() || !args.filter.is_empty();
            let such = if is_filtered { " that the filters select" } else { "" };
            let place = args.topic.as_ref().map_or(String::new(), |topic| format!(" in {}", one_line(topic)));
            output::note(&format!(
                "group {} has no outstanding dead letters{place}{such}",
                one_line(&args.group)
            ));
            if args.topic.is_none() && plan.topics.is_empty() {
                output::note(
                    "note: if its program has chosen a dead-letter topic, name that topic with --topic",
                );
            }
        }
        _ => {}
    }
    if runs.iter().any(|run| run.tally().sent() > 0) {
        plan.notes.iter().for_each(|note| output::note(&format!("note: {note}")));
    }
    Ok(())
}
