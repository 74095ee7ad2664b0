//! Deletes a topic's oldest records. The confirmation deletes up to the offsets of the dry run, whatever was appended since.

use std::sync::Arc;

use maud::{Html, html};
use quire_client::{Offset, PartitionIndex, Position};
use quire_command::failure::Failure;
use quire_command::flags::PartitionRange;
use quire_command::needs::{self, Records, Removal};
use quire_command::output::{counted, thousands};
use quire_command::position::PositionArg;
use quire_command::topic::trim::TrimPlan;
use quire_command::{connect, time};
use serde::{Deserialize, Serialize};

use super::{lookup, plan_table};
use crate::change::{self, Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::pages::ranges;
use crate::{address, view};

const COLUMNS: [(&str, &str); 4] =
    [("Partition", "number"), ("Log start", "number"), ("Afterwards", "number"), ("Deleted", "number")];

#[derive(Serialize, Deserialize)]
pub struct TrimTopic {
    topic: String,
    #[serde(default)]
    topic_id: String,
    before: String,
    /// Partitions and ranges, separated by commas. Empty selects all.
    #[serde(default)]
    partitions: String,
    /// The result of the dry run, as JSON: pairs of a partition and its new log start offset.
    #[serde(default)]
    log_starts: String,
    /// The preview's [`change::encode_warnings`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    warned: String,
}

pub fn render_panel(context: &Context, topic: &str) -> Html {
    let fields = html! {
        input type="hidden" name="topic" value=(topic);
        p.muted {
            "Deletes the records before a position: an offset, a time in UTC, an age such as " code { "30d" } ", "
            code { "-100" } " to keep the last hundred, or " code { "end" } "."
        }
        .toolbar {
            (view::field("Before", html! { input name="before" required autocomplete="off"; }))
            (view::field("Only partitions", html! { input name="partitions" placeholder="all, or 3,8-11" autocomplete="off"; }))
        }
        button { "Preview the trim" }
    };
    view::panel("Trim", html! { .padded { (change::form::<TrimTopic>(context, fields)) } })
}

impl Change for TrimTopic {
    const PATH: &'static str = "/changes/trim-topic";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let parsed = self.before.parse::<PositionArg>();
        let PositionArg(before) =
            parsed.map_err(|error| Failure::usage(error.to_string()).context("Before"))?;
        let partitions =
            ranges::parse(&self.partitions).map_err(|failure| failure.context("Only partitions"))?;
        let selection = ranges::format(&partitions, usize::MAX).replace('–', "-").replace(' ', "");
        let selection = Some(selection).filter(|it| !it.is_empty());
        let ranges: Result<Vec<PartitionRange>, _> =
            selection.iter().flat_map(|it| it.split(',')).map(str::parse).collect();
        let ranges = ranges.map_err(|error| Failure::usage(error).context("Only partitions"))?;

        let topic = lookup::describe(context, &self.topic).await?;
        let plan = TrimPlan::new(&context.client, &topic, before, &ranges).await?;
        let changed: Vec<_> = plan.changed().collect();
        let log_starts: Vec<_> = changed.iter().map(|at| (at.partition.0, at.new_log_start.0)).collect();
        (self.topic_id, self.log_starts) = (topic.id.to_string(), serde_json::json!(log_starts).to_string());

        let rows = changed.iter().map(|at| {
            let numbers = [at.log_start.0, at.new_log_start.0, at.deleted_records()];
            html! { td.number { (at.partition.0) } @for number in numbers { td.number { (thousands(number)) } } }
        });
        let position = match before {
            Position::Timestamp(at) => time::show(at),
            _ => self.before.trim().to_owned(),
        };
        // Such a command deletes more each time, so it must ask.
        let is_relative = matches!(before, Position::BeforeEnd(_)) || plan.reaches_log_end();
        let needs = plan.find_needs(&context.client).await;
        self.warned = change::encode_warnings(&needs);
        let effect = html! {
            @if changed.is_empty() {
                p { "The trim would delete no records." }
            } @else {
                p {
                    "The trim deletes at most " strong { (counted(plan.deleted_records(), "record")) } " from "
                    (counted(changed.len() as u64, "partition")) ". They cannot be brought back."
                }
                (change::render_needs(&needs))
                (plan_table(&COLUMNS, rows))
            }
            @if is_relative {
                p.muted { "The command finds the position again when it runs, so it can delete more than this preview shows." }
            }
            @if let Some(note) = plan.kept_note() { p.muted { (note) "." } }
        };
        let command = CommandLine::new(&context.options.choice, "topic trim").argument(&self.topic);
        Ok(Preview {
            title: format!("Trim {} before {position}?", self.topic),
            effect,
            command: Some(
                command
                    .option("--before", position)
                    .optional("--partition", selection)
                    .flag("--yes", !is_relative),
            ),
            confirmation: match changed.is_empty() {
                true => Confirmation::NothingToDo,
                false => Confirmation::Destructive("Delete records"),
            },
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let log_starts: Vec<(u32, u64)> = serde_json::from_str(&self.log_starts)
            .map_err(|_| Failure::usage("the trim has no dry run").hint("preview it first"))?;
        let before: Vec<_> = log_starts.iter().map(|at| (PartitionIndex(at.0), Offset(at.1))).collect();

        let records = [Records::within(&self.topic, before.iter().map(|at| (at.0, Offset::ZERO..at.1)))];
        let needs = needs::find(&context.client.admin(), Removal::Trim, &records).await;
        change::check_warned(&self.warned, &needs)?;

        lookup::describe_same(context, &self.topic, &self.topic_id).await?;
        let trimmed = context.client.admin().trim_topic(&self.topic, before).await;
        let trimmed = trimmed.map_err(|error| connect::existing_topic_failure(&self.topic, error))?;
        Ok(Outcome::done(format!(
            "Trimmed {} of {}.",
            counted(trimmed.len() as u64, "partition"),
            self.topic
        ))
        .at(format!("{}/partitions", address::topic(&self.topic))))
    }
}
