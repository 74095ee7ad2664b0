//! Adds partitions to a topic, or changes its number of replicas.

use std::hash::{DefaultHasher, Hasher};
use std::num::NonZeroU32;
use std::sync::Arc;

use maud::{Html, html};
use quire_client::{TopicAlteration, TopicDescription};
use quire_command::connect;
use quire_command::failure::Failure;
use quire_command::output::{self, counted, thousands};
use quire_command::topic::growth;
use quire_command::topic::record_loss::NewSettings;
use quire_command::topic::replicas::ReplicaPlan;
use quire_command::topic::settings::{MIN_IN_SYNC, has_key_index, setting_of};
use quire_protocol::limits;
use quire_protocol::topic_config::KEY_INDEX;
use serde::{Deserialize, Serialize};

use super::{lookup, plan_table};
use crate::address;
use crate::change::{self, Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::view::{self, Section};

#[derive(Serialize, Deserialize)]
pub struct AddPartitions {
    topic: String,
    #[serde(default)]
    topic_id: String,
    /// The count afterwards.
    partitions: u32,
}

#[derive(Serialize, Deserialize)]
pub struct ChangeReplicas {
    topic: String,
    #[serde(default)]
    topic_id: String,
    replicas: NonZeroU32,
    /// The [`fingerprint`] of the previewed plan.
    #[serde(default)]
    plan: u64,
}

pub fn partitions_panel(context: &Context, topic: &TopicDescription) -> Html {
    let count = topic.partitions.len();
    let input = html! { input type="number" name="partitions" required min=(count + 1) max=(limits::TOPIC_PARTITIONS_MAX); };
    let fields = html! {
        input type="hidden" name="topic" value=(topic.name);
        p.muted { "The topic has " (counted(count as u64, "partition")) ". Partitions cannot be removed." }
        .toolbar { (view::field("New partition count", input)) button { "Add partitions" } }
    };
    view::panel("Partitions", html! { .padded { (change::form::<AddPartitions>(context, fields)) } })
}

pub fn replicas_panel(context: &Context, topic: &TopicDescription) -> Html {
    let input = html! { input type="number" name="replicas" required min="1" max=(limits::REPLICAS_MAX); };
    let fields = html! {
        input type="hidden" name="topic" value=(topic.name);
        p.muted { "Each partition has " (counted(topic.replicas.into(), "replica")) "." }
        .toolbar { (view::field("New replica count", input)) button { "Change replicas" } }
    };
    view::panel("Replicas", html! { .padded { (change::form::<ChangeReplicas>(context, fields)) } })
}

impl Change for AddPartitions {
    const PATH: &'static str = "/changes/add-partitions";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let topic = lookup::describe(context, &self.topic).await?;
        self.topic_id = topic.id.to_string();
        let (count, wanted) = (topic.partitions.len() as u64, u64::from(self.partitions));
        if wanted <= count {
            let what = format!("\"{}\" has {} already", self.topic, counted(count, "partition"));
            return Err(Failure::usage(what).hint("give a larger number: partitions cannot be removed"));
        }
        if has_key_index(&topic) {
            let what = format!(
                "\"{}\" has a key index, so it cannot get more partitions: its keys would move",
                self.topic
            );
            return Err(Failure::failed(what)
                .hint(format!("to add them anyway, first turn off {KEY_INDEX} in its settings")));
        }
        let moved_keys =
            growth::warning(&context.client.admin(), &topic, self.partitions, &NewSettings::new()).await;
        let command = CommandLine::new(&context.options.choice, "topic alter").argument(&self.topic);
        Ok(Preview {
            title: format!("Add {} to {}?", counted(wanted - count, "partition"), self.topic),
            effect: html! {
                p { "The topic grows from " (thousands(count)) " to " (thousands(wanted)) " partitions. This cannot be undone." }
                p.notice.warning {
                    "Keys map to other partitions from then on. Existing records stay where they are, \
                     so a key's old and new records may be read out of order."
                }
                @if let Some(warning) = &moved_keys { p.notice.warning { "The topic is compacted, and " (view::text(warning)) "." } }
            },
            command: Some(command.option("--partitions", wanted)),
            confirmation: if moved_keys.is_some() {
                Confirmation::Destructive("Add")
            } else {
                Confirmation::Normal("Add")
            },
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        lookup::describe_same(context, &self.topic, &self.topic_id).await?;
        let alteration = TopicAlteration::new(&self.topic).partitions(self.partitions);
        let altered = context.client.admin().alter_topic(alteration).await;
        let altered = altered.map_err(|error| connect::existing_topic_failure(&self.topic, error))?;
        Ok(Outcome::done(format!(
            "{} has {} now.",
            self.topic,
            counted(altered.partitions.len() as u64, "partition")
        ))
        .at(format!("{}/partitions", address::topic(&self.topic))))
    }
}

impl Change for ChangeReplicas {
    const PATH: &'static str = "/changes/change-replicas";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let topic = lookup::describe(context, &self.topic).await?;
        self.topic_id = topic.id.to_string();
        let plan = ReplicaPlan::new(&context.client, &topic, self.replicas.get() as usize).await?;
        self.plan = fingerprint(&plan);
        let changes = plan.changes();
        let removes = changes.iter().any(|change| change.after.len() < change.before.len());
        let columns = [("Partition", "number"), ("Brokers now", ""), ("Brokers afterwards", "wide")];
        let rows = changes.iter().map(|change| {
            html! { td.number { (change.partition.0) } td { (output::list(&change.before)) } td { (output::list(&change.after)) } }
        });
        let replicas = counted(self.replicas.get().into(), "replica");
        let effect = html! {
            @if changes.is_empty() { p { "Every partition has " (replicas) " already." } } @else { (plan_table(&columns, rows)) }
            @if let Some(min) = plan.min_in_sync() { p { code { (MIN_IN_SYNC) } " becomes " (min) "." } }
            @if removes { p.notice.warning { "The removed replicas are deleted, so the topic survives fewer failures." } }
        };
        let command = CommandLine::new(&context.options.choice, "topic alter").argument(&self.topic);
        Ok(Preview {
            title: format!("Give {} {replicas}?", self.topic),
            effect,
            command: Some(command.option("--replicas", self.replicas)),
            confirmation: match removes {
                true => Confirmation::Destructive("Remove replicas"),
                false if changes.is_empty() && plan.min_in_sync().is_none() => Confirmation::NothingToDo,
                false => Confirmation::Normal("Change replicas"),
            },
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let topic = lookup::describe_same(context, &self.topic, &self.topic_id).await?;
        let plan = ReplicaPlan::new(&context.client, &topic, self.replicas.get() as usize).await?;
        if fingerprint(&plan) != self.plan {
            let what = "nothing changed: the replicas or the brokers have changed since the preview";
            return Err(Failure::failed(what).hint("close this dialog and preview the change again"));
        }
        let stopped = describe_stop(setting_of(&topic, MIN_IN_SYNC).parse().unwrap_or(1), plan.min_in_sync());
        let (client, replicas) = (context.client.clone(), counted(self.replicas.get().into(), "replica"));
        context.jobs.start(Section::Topics, format!("Give {} {replicas}", self.topic), |job| async move {
            job.report("reassigning the partitions".to_owned(), None);
            let report = |step: &str| job.report(step.to_owned(), None);
            tokio::select! {
                applied = plan.apply(&client, report) => applied.map(|()| format!("Each partition of {} has {replicas}.", self.topic)),
                () = job.stop_requested() => Ok(stopped),
            }
        })
    }
}

/// Hashes everything that a plan does. The plan itself can be too long for a form.
fn fingerprint(plan: &ReplicaPlan) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(format!("{plan:?}").as_bytes());
    hasher.finish()
}

/// Says in which state Stop leaves the topic, given `min.insync.replicas` before the change and in its plan.
fn describe_stop(min_before: usize, min_planned: Option<usize>) -> String {
    let setting = match min_planned {
        Some(min) if min < min_before => {
            format!(
                " The first step lowers {MIN_IN_SYNC} from {min_before} to {min}, and Stop does not undo it."
            )
        }
        Some(min) => format!(" Only the last step raises {MIN_IN_SYNC} from {min_before} to {min}."),
        None => String::new(),
    };
    format!("Reassignments that have started continue.{setting} Repeat the change to complete it.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_change_names_the_minimum_that_it_changes() {
        assert!(describe_stop(2, Some(1)).contains("lowers min.insync.replicas from 2 to 1"));
        assert!(describe_stop(1, Some(2)).contains("raises min.insync.replicas from 1 to 2"));
        assert!(!describe_stop(1, None).contains(MIN_IN_SYNC));
    }
}
