//! The page that creates a topic. Its preview is the broker's dry run.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;

use axum::extract::State;
use maud::{Html, html};
use quire_client::{NewTopic, TopicDefaults};
use quire_command::failure::Failure;
use quire_command::flags::parse_key_value;
use quire_command::output::counted;
use quire_command::topic::settings::{CLEANUP_POLICY_KEY, format_value, is_inherited, missing_unit_warning};
use serde::{Deserialize, Serialize};

use super::settings::value_with_unit;
use crate::address;
use crate::change::{self, Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::pages::permissions::may_create_topics;
use crate::view::{self, Page, Section, Tone};

const RETENTION: &str = "retention.ms";
const COLUMNS: [(&str, &str); 2] = [("Setting", ""), ("Value", "wide")];

#[derive(Serialize, Deserialize)]
pub struct CreateTopic {
    name: String,
    partitions: Option<NonZeroU32>,
    replicas: Option<NonZeroU32>,
    cleanup: Option<String>,
    retention: Option<String>,
    /// Further settings, one `KEY=VALUE` a line.
    #[serde(default)]
    settings: String,
}

pub async fn page(State(context): State<Arc<Context>>) -> Page {
    let defaults = context.client.admin().topic_defaults().await.map_err(Failure::from);
    let may_create = may_create_topics(&context).await;
    let default = |key: &str| match defaults.as_ref().ok().and_then(|defaults| defaults.values.get(key)) {
        Some(value) => format!("default: {}", format_value(key, value).as_ref().unwrap_or(value)),
        None => "default".to_owned(),
    };
    let count = |name: &str| html! { input type="number" min="1" name=(name) placeholder=(default(name)); };
    let fields = html! {
        (view::field("Name", html! {
            input name="name" pattern="\\s*[A-Za-z0-9._\\-]+\\s*" title="Letters, digits, dots, underscores and hyphens"
                required autofocus autocomplete="off" placeholder="letters, digits, dots, underscores and hyphens";
        }))
        .toolbar { (view::field("Partitions", count("partitions"))) (view::field("Replicas", count("replicas"))) }
        .toolbar {
            (view::field("Cleanup policy", html! {
                select name="cleanup" {
                    option value="" { (default(CLEANUP_POLICY_KEY)) }
                    @for policy in ["delete", "compact", "compact,delete"] { option { (policy) } }
                }
            }))
            (view::field("Retention, such as 30d; -1 is forever", html! {
                input name="retention" autocomplete="off" placeholder=(default(RETENTION));
            }))
        }
        (view::field("Further settings, one KEY=VALUE a line", html! {
            textarea name="settings" rows="4" spellcheck="false" placeholder="segment.bytes=64MiB" {}
        }))
        button.primary { "Preview" }
    };
    let body = html! {
        (view::heading("New topic", html! {}))
        .columns.start {
            @if may_create {
                section.panel.padded { (change::form::<CreateTopic>(&context, fields)) }
            } @else if context.allows_changes() {
                p.notice { "You have no permission to create topics. Ask an administrator for the role " code { "manage" } "." }
            } @else {
                p.notice { "This console is read-only, so it cannot create a topic." }
            }
            (view::panel("The cluster's defaults", match &defaults {
                Ok(defaults) => defaults_table(defaults),
                Err(failure) => html! { .padded { (view::failure(failure)) } },
            }))
        }
    };
    Page::new(Section::Topics, "New topic", body)
}

fn defaults_table(defaults: &TopicDefaults) -> Html {
    let rows = html! {
        @for (key, value) in &defaults.values {
            tr {
                td.mono { (view::text(key)) }
                td {
                    (value_with_unit(key, value))
                    @if defaults.overrides.contains_key(key) { " " (view::badge(Tone::Neutral, "set for this cluster")) }
                }
            }
        }
    };
    view::table("Defaults", &COLUMNS, rows)
}

impl CreateTopic {
    fn settings(&self) -> Result<BTreeMap<String, String>, Failure> {
        let fields = [(CLEANUP_POLICY_KEY, &self.cleanup), (RETENTION, &self.retention)];
        let fields = fields.into_iter().filter_map(|(key, value)| Some(format!("{key}={}", value.as_ref()?)));
        let lines = self.settings.lines().filter(|line| !line.trim().is_empty()).map(str::to_owned);
        let mut settings = BTreeMap::new();
        for line in fields.chain(lines) {
            let (key, value) = parse_key_value(&line).map_err(|why| Failure::usage(why).context(&line))?;
            if settings.insert(key.clone(), value).is_some() {
                return Err(Failure::usage(format!("{key} is given twice")).hint("leave one out"));
            }
        }
        Ok(settings)
    }

    fn request(&self) -> Result<NewTopic, Failure> {
        let mut topic = NewTopic::with_defaults(self.name.trim());
        if let Some(partitions) = self.partitions {
            topic = topic.partitions(partitions.get());
        }
        if let Some(replicas) = self.replicas {
            topic = topic.replicas(replicas.get());
        }
        Ok(self.settings()?.into_iter().fold(topic, |topic, (key, value)| topic.config(key, value)))
    }
}

impl Change for CreateTopic {
    const PATH: &'static str = "/changes/create-topic";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let topic = context.client.admin().create_topic(self.request()?.validate_only(true)).await?;
        let settings = self.settings()?;
        let is_set = |key: &str| {
            topic.overrides.contains_key(key) || settings.contains_key(key) || is_inherited(&topic, key)
        };
        let set: Vec<_> = topic.config.iter().filter(|(key, _)| is_set(key)).collect();
        let rows = html! { @for (key, value) in &set { tr { td.mono { (view::text(key)) } td { (value_with_unit(key, value)) } } } };
        let effect = html! {
            p {
                "The broker accepts the topic, with " strong { (counted(topic.partitions.len() as u64, "partition")) } " and "
                strong { (counted(topic.replicas.into(), "replica")) } " of each."
            }
            @for warning in settings.iter().filter_map(|(key, value)| missing_unit_warning(key, value)) {
                p.notice.warning { (view::text(&warning)) }
            }
            @if !set.is_empty() { (view::table("Settings", &COLUMNS, rows)) }
        };
        let command = CommandLine::new(&context.options.choice, "topic create")
            .argument(&topic.name)
            .optional("--partitions", self.partitions)
            .optional("--replicas", self.replicas);
        let command = settings
            .iter()
            .fold(command, |line, (key, value)| line.option("--config", format!("{key}={value}")));
        let title = format!("Create topic {}?", topic.name);
        Ok(Preview { title, effect, command: Some(command), confirmation: Confirmation::Normal("Create") })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        let topic = context.client.admin().create_topic(self.request()?).await?;
        Ok(Outcome::done(format!("Created topic {}.", topic.name)).at(address::topic(&topic.name)))
    }
}
