//! Starts and ends the run of `--to-origin`.

use quire_admin::question;
use quire_client::{Client, ReplayBuilder, Speed};
use quire_command::failure::{Exit, Failure};
use quire_command::letters::grants::Grants;
use quire_command::letters::run::Run;
use quire_command::letters::selection::Selection;
use quire_command::letters::topic::LetterTopic;
use quire_command::letters::{Action, RunOptions, readers, report};
use quire_command::output;

use super::ReplayArgs;
use crate::consume;

/// Reads the dead-letter topic. A user who may not do that gets all permissions that are known so far.
pub(super) async fn read_topic(client: &Client, args: &ReplayArgs) -> Result<LetterTopic, Failure> {
    match LetterTopic::read(client, &args.topic).await {
        Err(failure) if failure.exit() == Exit::Refused && !args.dry_run => {
            Err(check_grants(client, args, &Selection::default()).await.err().unwrap_or(failure))
        }
        topic => topic,
    }
}

/// Selects the letters that `wanted` returns, and asks for consent. Returns the run, and the replay that gives it those letters.
pub(super) async fn start(
    client: &Client,
    args: &ReplayArgs,
    topic: LetterTopic,
    wanted: ReplayBuilder,
) -> Result<(Run, ReplayBuilder), Failure> {
    let wanted = wanted.speed(Speed::FlatOut).build().await;
    let selection =
        Selection::of(wanted.map_err(|error| consume::consume_failure("replay", &args.topic, error))?)
            .await?;
    if !args.dry_run {
        check_grants(client, args, &selection).await?;
    }

    let action = action(args);
    let mut warnings = readers::warn_of_others(client, &action, &selection.origins).await;
    if let (Some(last), Some((_, group))) = (warnings.last_mut(), selection.origins.first()) {
        let retry = quire_command::advice!("group retry {}", group);
        last.push_str(&format!("; to retry the letters only in their group: {retry}"));
    }
    question::accept_warnings(&warnings, args.yes || args.dry_run, "nothing was sent")?;

    let options = RunOptions {
        is_dry_run: args.dry_run,
        may_overwrite_keys: args.overwrite_keys,
        trusts_letters: args.trust_letters,
        ..RunOptions::default()
    };
    let run = Run::start(client, topic, &selection, &action, &options).await?;
    Ok((run, selection.replay(client, &args.topic)))
}

/// Prints the result with `how`, the reason why the replay stopped. Returns a failing exit code if a record could not go back.
pub(super) fn print(run: &Run, args: &ReplayArgs, how: &str) -> Result<Exit, Failure> {
    if args.json {
        output::print_json(&report::to_json(run))?;
    } else {
        report::print_tables(run)?;
    }
    report::print_notes(run.tally(), &format!(", {how}"));
    if let Some(advice) = report::describe_all_finished(run) {
        output::note(&format!("note: {advice}"));
    }
    Ok(if run.tally().has_unsent() { Exit::Failed } else { Exit::Done })
}

fn action(args: &ReplayArgs) -> Action {
    if args.mark_sent { Action::GiveUp } else { Action::SendToOrigin }
}

async fn check_grants(client: &Client, args: &ReplayArgs, selection: &Selection) -> Result<(), Failure> {
    let mut grants = Grants::default();
    grants.add_letter_topic(&args.topic);
    grants.add_action(&action(args), selection.origin_topics());
    grants.check(client).await
}
