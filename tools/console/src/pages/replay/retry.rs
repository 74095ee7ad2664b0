//! Retries a group's outstanding dead letters: the page of a dead-letter topic, its forms and the change.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use maud::{Html, html};
use quire_client::{Client, ConsumeError, DeadLetter};
use quire_command::failure::Failure;
use quire_command::group::outstanding::OutstandingLetters;
use quire_command::group::retry::{self, LetterEnds, Plan, Request};
use quire_command::interface::{Interface, OVERWRITE_KEYS_LABEL};
use quire_command::letters::run::Run;
use quire_command::letters::tally::Tally;
use quire_command::letters::topic::LetterTopic;
use quire_command::letters::{Action, RunOptions};
use quire_command::offset_list::OffsetList;
use quire_command::output::thousands;
use quire_command::{advice, connect};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::changes::DRY_RUN_TIMEOUT;
use crate::address;
use crate::change::{self, Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::jobs::Job;
use crate::params::Params;
use crate::view::{self, Page, PageError, Section};

const ORIGINS_SHOWN_MAX: usize = 50;
const GROUPS_SHOWN_MAX: usize = 20;
/// The page offers the groups of the letters that it can read in this time.
const GROUP_SEARCH_TIME: Duration = Duration::from_secs(3);

#[derive(Deserialize)]
pub struct Query {
    topic: String,
}

#[derive(Serialize, Deserialize)]
pub struct RetryGroup {
    group: String,
    #[serde(default)]
    overwrite_keys: bool,
    /// The ids and the ends of the topics that the preview has read: `ID:0=7,1=9;ID:0=2`. Later letters stay outstanding.
    #[serde(default)]
    until: String,
    /// Whether the preview has warned that other groups get the records again.
    #[serde(default)]
    was_warned: bool,
}

pub async fn page(
    State(context): State<Arc<Context>>,
    Params(Query { topic }): Params<Query>,
) -> Result<Page, PageError> {
    let panel = panel(&context, &topic).await?;
    let title = html! { "Dead letters of " a href=(address::topic(&topic)) { (view::text(&topic)) } };
    let command =
        CommandLine::new(&context.options.choice, "consume").argument(&topic).flag("--no-follow", true);
    let body = html! { (view::heading(title, html! {})) (panel) (command.flag("--json", true)) };
    Ok(Page::new(Section::Replay, &format!("Dead letters of {topic}"), body))
}

/// Renders the number of outstanding letters, and a form for each of their groups.
pub async fn panel(context: &Context, topic: &str) -> Result<Html, Failure> {
    let admin = context.client.admin();
    let described = admin.describe_topic_at_leaders(topic).await;
    let described = described.map_err(|error| connect::existing_topic_failure(topic, error))?;
    let letters = OutstandingLetters::of_topic(&admin, &described).await;
    let mut groups = BTreeSet::new();
    let mut failure = None;
    if letters.is_some() {
        let search =
            timeout(GROUP_SEARCH_TIME, Box::pin(find_groups(&context.client, topic, &mut groups))).await;
        failure = search.ok().and_then(Result::err);
    }

    let fields = |group: &str| {
        html! {
            (super::hidden_fields(&[("group", group)]))
            .toolbar {
                button { "Retry " (view::line(group.as_bytes(), 80)) "…" }
                label.check { input type="checkbox" name="overwrite_keys" value="true"; (OVERWRITE_KEYS_LABEL) }
            }
        }
    };
    let content = html! {
        @if let Some(letters) = &letters {
            p { (view::text(&letters.finding().what)) "." }
            p.muted { "A retry gives a group all its outstanding letters again, of any age." }
            @for group in &groups { (change::form::<RetryGroup>(context, fields(group))) }
            @if let Some(failure) = &failure { (view::failure(failure)) }
        } @else {
            p { "No dead letter is outstanding." }
        }
    };
    Ok(view::panel("Retry dead letters", html! { .padded { (content) } }))
}

async fn find_groups(client: &Client, topic: &str, groups: &mut BTreeSet<String>) -> Result<(), Failure> {
    let builder = LetterTopic::read(client, topic).await?.replay(client, |_| true);
    let mut replay = builder.build().await?;
    while groups.len() < GROUPS_SHOWN_MAX
        && let Some(record) = replay.next().await
    {
        if !matches!(record, Err(ConsumeError::UnreadableBatch { .. })) {
            groups.extend(DeadLetter::parse(&record?).map(|letter| letter.group));
        }
        tokio::task::coop::consume_budget().await;
    }
    Ok(())
}

impl RetryGroup {
    pub fn new(group: &str) -> RetryGroup {
        RetryGroup { group: group.to_owned(), overwrite_keys: false, until: String::new(), was_warned: false }
    }

    fn options(&self, is_dry_run: bool) -> RunOptions {
        RunOptions {
            group: Some(self.group.clone()),
            is_dry_run,
            may_overwrite_keys: self.overwrite_keys,
            trusts_letters: false,
            interface: Interface::Console,
        }
    }

    fn command(&self, context: &Context) -> CommandLine {
        let command = CommandLine::new(&context.options.choice, "group retry").argument(&self.group);
        command.flag("--overwrite-keys", self.overwrite_keys)
    }

    async fn dry_run(&self, client: &Client) -> Result<(Plan, Vec<Run>), Failure> {
        let plan = retry::plan(client, &Request { group: self.group.clone(), ..Request::default() }).await?;
        let (mut runs, options) = (Vec::new(), self.options(true));
        for (topic, selection) in &plan.topics {
            let mut run = Run::start(client, topic.clone(), selection, &plan.action, &options).await?;
            run.complete(selection, pending(), |_| ()).await?;
            runs.push(run);
        }
        Ok((plan, runs))
    }

    /// Returns the sentences with the counts.
    async fn run(&self, job: &Job, context: &Context, plan: &Plan) -> Result<String, Failure> {
        let (client, options) = (&context.client, self.options(false));
        tokio::select! {
            prepared = async { plan.prepare(&client.admin()).await } => prepared?,
            () = job.stop_requested() => return Ok("Nothing was sent.".to_owned()),
        }

        let (mut sentences, mut problems, mut done) = (Vec::new(), Vec::new(), 0);
        for (topic, selection) in &plan.topics {
            if selection.count() == 0 {
                continue;
            }
            let mut run = Run::start(client, topic.clone(), selection, &plan.action, &options).await?;
            let report = |tally: &Tally| {
                let progress = format!("{}, of {}", tally.summary(), thousands(plan.count()));
                job.report(progress, Some((done + tally.records()) as f64 / plan.count() as f64));
            };
            let outcome = run.complete(selection, job.stop_requested(), report).await;
            run.end().await;
            job.report(String::new(), None);

            let tally = run.tally();
            done += tally.records();
            sentences
                .extend([tally.summary()].into_iter().chain(tally.describe_unconfirmed()).map(|it| it + "."));
            problems.extend(list_problems(tally));
            if outcome != Ok(true) {
                job.set_continuation(self.command(context));
                outcome.map_err(|failure| failure.hint(format!("before it, {}", sentences.join(" "))))?;
                break;
            }
        }

        sentences.extend(plan.notes.iter().map(|note| format!("Note that {note}.")));
        match problems.is_empty() {
            true => Ok(sentences.join(" ")),
            false => Err(problems.into_iter().fold(Failure::failed(sentences.join(" ")), Failure::hint)),
        }
    }
}

impl Change for RetryGroup {
    const PATH: &'static str = "/changes/retry-group";
    const PREVIEW_TIMEOUT: Duration = DRY_RUN_TIMEOUT.saturating_mul(2);

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let dry_run = timeout(DRY_RUN_TIMEOUT, Box::pin(self.dry_run(&context.client))).await;
        let (plan, runs) = dry_run.unwrap_or_else(|_| {
            Err(Failure::failed(format!("the dry run took more than {} s", DRY_RUN_TIMEOUT.as_secs()))
                .hint(format!("use the command line: {}", advice!("group retry {} --dry-run", self.group))))
        })?;
        let ends = plan
            .topics
            .iter()
            .map(|(topic, _)| format!("{}:{}", topic.description.id, OffsetList(topic.ends())));
        self.until = Vec::from_iter(ends).join(";");
        self.was_warned = !plan.warnings.is_empty();

        let sent: u64 = runs.iter().map(|run| run.tally().sent()).sum();
        Ok(Preview {
            title: format!("Retry the dead letters of group {}?", self.group),
            effect: html! {
                @if plan.count() == 0 { p { "The group has no outstanding dead letters." } }
                @for run in &runs { (describe_run(run)) }
                @if sent > 0 {
                    @if let Some(topic) = plan.retry_topic() { p { "The retries go to " (topic) ", which only this group reads." } }
                    @else { p { "The retries go to the partitions that their records came from." } }
                    @for note in &plan.notes { p.notice { (view::text(note)) } }
                    @for warning in &plan.warnings { p.notice.warning { "warning: " (view::text(warning)) } }
                }
            },
            command: Some(self.command(context)),
            confirmation: match sent {
                0 => Confirmation::NothingToDo,
                _ if self.was_warned || (self.overwrite_keys && plan.action == Action::RetryAtOrigin) => {
                    Confirmation::Destructive("Retry")
                }
                _ => Confirmation::Normal("Retry"),
            },
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let until = parse_ends(&self.until).ok_or_else(|| Failure::usage("the retry has no preview"))?;
        let request = Request { group: self.group.clone(), until: Some(until), ..Request::default() };
        let (title, shared) =
            (format!("Retry the dead letters of group {}", self.group), Arc::clone(context));
        context.jobs.start(Section::Replay, title, move |job| async move {
            let plan = Box::pin(retry::plan(&shared.client, &request)).await?;
            if let Some(warning) = plan.warnings.first().filter(|_| !self.was_warned) {
                return Err(Failure::failed(format!("nothing was sent: {warning}")).hint("preview it again"));
            }
            if plan.count() == 0 {
                return Err(Failure::failed(
                    "nothing was sent: the letters of the preview are not outstanding any more",
                )
                .hint("preview it again"));
            }
            Box::pin(self.run(&job, &shared, &plan)).await
        })
    }
}

fn parse_ends(text: &str) -> Option<LetterEnds> {
    let mut ends = LetterEnds::new();
    for topic in text.split(';') {
        let (id, offsets) = topic.split_once(':')?;
        ends.insert(id.parse().ok()?, offsets.parse::<OffsetList>().ok()?.0);
    }
    Some(ends)
}

/// Says which records were not sent although the job went on.
fn list_problems(tally: &Tally) -> Vec<String> {
    let failures = tally.origins().filter_map(|(topic, partition, summary)| {
        Some(format!("{topic}, partition {partition}: {}", summary.describe_failure()?))
    });
    failures.take(ORIGINS_SHOWN_MAX).chain(tally.describe_skipped()).chain(tally.describe_unsent()).collect()
}

fn describe_run(run: &Run) -> Html {
    let tally = run.tally();
    let columns = [
        ("Origin", ""),
        ("Partition", "number"),
        ("To send", "number"),
        ("Refused", "number"),
        ("Reason", "wide"),
    ];
    let mut origins: Vec<_> = tally.origins().collect();
    origins.sort_by_key(|(_, _, summary)| summary.failed == 0);
    let rows = html! {
        @for (topic, partition, summary) in origins.iter().take(ORIGINS_SHOWN_MAX) {
            tr {
                td.clip { (view::line(topic.as_bytes(), 255)) }
                td.number { (partition) }
                td.number { (thousands(summary.sent())) }
                td.number.bad[summary.failed > 0] { (thousands(summary.failed)) }
                td.wrap { (view::line(summary.describe_failure().unwrap_or_default().as_bytes(), 400)) }
            }
        }
    };
    html! {
        @if !origins.is_empty() {
            p { strong { (tally.summary()) "." } " They are in " (run.topic().name()) "." }
            (view::table(&format!("Origins of {}", run.topic().name()), &columns, rows))
        }
        @if origins.len() > ORIGINS_SHOWN_MAX {
            p.muted { "The table shows " (ORIGINS_SHOWN_MAX) " of " (thousands(origins.len() as u64)) " origins." }
        }
        @for skipped in tally.describe_skipped() { p.notice.warning { "The dry run " (skipped) "." } }
        @if let Some(unconfirmed) = tally.describe_unconfirmed() { p.notice.warning { (unconfirmed) "." } }
        @if let Some(repeats) = tally.describe_untrusted_repeats() { p { (repeats) "." } }
    }
}
