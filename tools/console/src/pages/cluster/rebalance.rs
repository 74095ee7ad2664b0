//! Evens out replicas and leaderships: the plan is the dry run, and a job carries it out.

use std::num::NonZero;
use std::sync::Arc;

use maud::{Html, html};
use quire_client::{BrokerId, Client, PartitionMove, RebalancePlan};
use quire_command::cluster::rebalance::{
    AT_ONCE_DEFAULT, Execution, describe_target, list_warnings, summarize_plan,
};
use quire_command::failure::Failure;
use quire_command::output::{bytes, counted, list, thousands};
use serde::{Deserialize, Serialize};

use crate::change::{self, Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::jobs::Job;
use crate::view::{self, Section};

const MOVES_SHOWN_MAX: usize = 100;

#[derive(Serialize, Deserialize)]
pub struct Rebalance {
    /// The ids of brokers, separated by commas or spaces.
    #[serde(default)]
    without: String,
    at_once: Option<NonZero<u32>>,
}

pub fn render_form(context: &Context) -> Html {
    let fields = html! {
        p.muted { "Evens out replicas and leaderships among the brokers. Nothing moves until you confirm the plan." }
        .toolbar.rebalance {
            (view::field("Brokers to empty", html! { input name="without" placeholder="such as 2, 3" autocomplete="off"; }))
            (view::field("Copies at once", html! { input name="at_once" type="number" min="1" placeholder=(AT_ONCE_DEFAULT); }))
            button { "Show the plan" }
        }
    };
    html! {
        @if context.allows_changes() {
            (view::panel("Rebalance", html! { .padded { (change::form::<Rebalance>(context, fields)) } }))
        }
    }
}

impl Change for Rebalance {
    const PATH: &'static str = "/changes/rebalance-cluster";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let without = parse_brokers(&self.without)?;
        let plan = context.client.admin().plan_rebalance_with_loads(&without).await?;
        let unbalanced = match plan.moves.is_empty() {
            true => super::fetch_report(&context.client).await?.status.unbalanced,
            false => 0,
        };
        let command = CommandLine::new(&context.options.choice, "cluster rebalance");
        let command = without.iter().fold(command, |command, id| command.option("--without", id));
        let warnings = list_warnings(&context.client, &plan.moves, &without).await?;
        let effect = html! {
            @for warning in &warnings { p.notice.warning { (view::text(warning)) } }
            @if !plan.moves.is_empty() { (render_plan(&plan)) }
            @else if unbalanced > 0 {
                p { "No replica moves. The preferred leaders take over " (counted(unbalanced.into(), "partition")) "." }
            }
            @else { p { "The cluster is balanced: nothing to move." } }
        };
        Ok(Preview {
            title: "Rebalance the cluster?".to_owned(),
            effect,
            command: Some(command.optional("--at-once", self.at_once).flag("--execute", true)),
            confirmation: match plan.moves.is_empty() && unbalanced == 0 {
                true => Confirmation::NothingToDo,
                false => Confirmation::Normal("Rebalance"),
            },
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let (client, at_once) = (context.client.clone(), self.at_once.map_or(AT_ONCE_DEFAULT, NonZero::get));
        let without = parse_brokers(&self.without)?;
        let plan = client.admin().begin_rebalance(&without).await?.moves;
        let work = async move |job: Arc<Job>| execute(&client, &job, &plan, &without, at_once).await;
        context.jobs.start(Section::Cluster, "Rebalance the cluster".to_owned(), work)
    }
}

async fn execute(
    client: &Client,
    job: &Job,
    plan: &[PartitionMove],
    without: &[BrokerId],
    at_once: u32,
) -> Result<String, Failure> {
    let mut execution = Execution::new(plan, at_once, None);
    let moved = |count: usize| {
        format!("{} of {} moved", thousands(count as u64), counted(plan.len() as u64, "partition"))
    };
    loop {
        let progress = [vec![moved(execution.completed())], execution.progress_lines()].concat();
        job.report(progress.join("; "), Some(execution.completed() as f64 / plan.len().max(1) as f64));
        tokio::select! {
            biased;
            () = job.stop_requested() => {
                return Ok(format!("{}. Moves under way still finish; rebalance again for the rest.", moved(execution.completed())));
            }
            completed = execution.advance(client) => if completed?.is_none() { break },
        }
    }
    let moved = Vec::from_iter((!plan.is_empty()).then(|| moved(execution.completed())));
    let lines = [moved, execution.finish(client, without).await?].concat();
    Ok(if lines.is_empty() { "Nothing had to move.".to_owned() } else { format!("{}.", lines.join("; ")) })
}

fn render_plan(plan: &RebalancePlan) -> Html {
    let moves = html! {
        @for planned in plan.moves.iter().take(MOVES_SHOWN_MAX) {
            tr {
                td.wide { (view::text(&planned.topic)) }
                td.number { (planned.partition.0) }
                td { (list(&planned.from)) }
                td { (describe_target(planned)) }
            }
        }
    };
    let loads = html! {
        @for load in &plan.loads {
            tr {
                td.number { (load.broker.0) }
                td.number { (thousands(load.replicas_before.into())) }
                td.number { (thousands(load.replicas_after.into())) }
                td.number { (bytes(load.bytes_before)) }
                td.number { (bytes(load.bytes_after)) }
            }
        }
    };
    html! {
        p {
            strong { (summarize_plan(&plan.moves)) "." }
            @if plan.moves.len() > MOVES_SHOWN_MAX { " The first " (MOVES_SHOWN_MAX) " are listed." }
            " The plan is made again at the start, so it differs if the cluster has changed by then."
        }
        (view::table("Planned moves", &[("Topic", "wide"), ("Partition", "number"), ("Replicas", ""), ("To", "")], moves))
        (view::table("Load of each broker", &["Broker", "Replicas", "After", "Size", "After"].map(|title| (title, "number")), loads))
    }
}

fn parse_brokers(text: &str) -> Result<Vec<BrokerId>, Failure> {
    let parse = |word: &str| {
        let failure =
            |_| Failure::usage(format!("\"{word}\" is not the id of a broker")).hint("for example: 2, 3");
        word.parse().map(BrokerId).map_err(failure)
    };
    text.split(|c: char| c == ',' || c.is_whitespace()).filter(|word| !word.is_empty()).map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brokers_are_numbers_between_commas_or_spaces() {
        assert_eq!(parse_brokers(""), Ok(Vec::new()));
        assert_eq!(parse_brokers(" 2,\t3 4\u{a0}"), Ok([2, 3, 4].map(BrokerId).to_vec()));
        assert!(parse_brokers("2, -3").is_err_and(|failure| failure.to_string().contains("\"-3\" is not")));
    }
}
