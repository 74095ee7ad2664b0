//! Sets one setting of a topic, or resets it to its default.

use std::sync::Arc;

use maud::html;
use quire_client::TopicAlteration;
use quire_command::connect;
use quire_command::failure::Failure;
use quire_command::topic::record_loss;
use quire_command::topic::settings::{self, key_index_warning, may_delete_records, meaning, setting_of};
use quire_protocol::CollectBTree;
use serde::{Deserialize, Serialize};

use super::lookup;
use super::settings::{address, value_with_unit};
use crate::change::{Change, Confirmation, Outcome, Preview};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::view;

#[derive(Serialize, Deserialize)]
pub struct ChangeSetting {
    topic: String,
    #[serde(default)]
    topic_id: String,
    key: String,
    /// `None` resets the setting.
    value: Option<String>,
}

impl ChangeSetting {
    pub fn reset(topic: &str, key: &str) -> ChangeSetting {
        ChangeSetting { topic: topic.to_owned(), topic_id: String::new(), key: key.to_owned(), value: None }
    }
}

impl Change for ChangeSetting {
    const PATH: &'static str = "/changes/change-setting";

    async fn preview(&mut self, context: &Arc<Context>) -> Result<Preview, Failure> {
        let topic = lookup::describe(context, &self.topic).await?;
        let admin = context.client.admin();
        self.topic_id = topic.id.to_string();
        self.value = self.value.as_deref().map(|value| value.trim().to_owned());
        let (key, old) = (self.key.as_str(), setting_of(&topic, &self.key));
        let command = CommandLine::new(&context.options.choice, "topic alter").argument(&self.topic);
        let (verb, command, new) = match &self.value {
            Some(value) => {
                let new = settings::check_value(&topic, key, value)?;
                ("Change", command.option("--config", format!("{key}={value}")), Some(new))
            }
            None => (
                "Reset",
                command.option("--unset", key),
                record_loss::value_after_reset(&admin, &topic, key).await,
            ),
        };
        if settings::is_refused_by_protection(&topic, key, new.as_deref()) {
            lookup::check_unprotected(&topic)?;
        }
        let is_destructive = may_delete_records(
            key,
            old,
            new.as_deref(),
            Some(setting_of(&topic, settings::CLEANUP_POLICY_KEY)),
        );
        let warnings =
            record_loss::list_warnings(&admin, &topic, &[(key.to_owned(), new.clone())].collect_map()).await;
        let effect = html! {
            p {
                "From " (value_with_unit(key, old)) " to "
                @match &new { Some(new) => (value_with_unit(key, new)), None => "its default" }
            }
            @if let Some(meaning) = meaning(key) { p.muted { (meaning) } }
            @if let Some(warning) = key_index_warning(&topic, key, new.as_deref().unwrap_or_default()) {
                p.notice.warning { (view::text(warning)) }
            }
            @if let Some(warning) = self.value.as_deref().and_then(|value| settings::missing_unit_warning(key, value)) {
                p.notice.warning { (view::text(&warning)) }
            }
            @if is_destructive {
                p.notice.warning {
                    "The brokers may delete existing records because of this change. Only an archive can bring those back."
                }
                @if let Some((loss, readers)) = warnings.split_first() {
                    p { "As the topic is now, " (view::text(loss)) "." }
                    @for reader in readers { p.notice.warning { "warning: " (view::text(reader)) } }
                }
            }
        };
        Ok(Preview {
            title: format!("{verb} {key} of {}?", self.topic),
            effect,
            command: Some(command),
            confirmation: if is_destructive {
                Confirmation::Destructive(verb)
            } else {
                Confirmation::Normal(verb)
            },
        })
    }

    async fn apply(self, context: &Arc<Context>) -> Result<Outcome, Failure> {
        lookup::describe_same(context, &self.topic, &self.topic_id).await?;
        let alteration = match &self.value {
            Some(value) => TopicAlteration::new(&self.topic).set(&self.key, value),
            None => TopicAlteration::new(&self.topic).unset(&self.key),
        };
        let altered = context.client.admin().alter_topic(alteration).await;
        let altered = altered.map_err(|error| connect::existing_topic_failure(&self.topic, error))?;
        let message = match altered.config.get(&self.key) {
            Some(value) => {
                format!(
                    "{} is {} now.",
                    self.key,
                    settings::format_value(&self.key, value).as_ref().unwrap_or(value)
                )
            }
            None => format!("{} is no longer set.", self.key),
        };
        Ok(Outcome::done(message).at(address(&self.topic)))
    }
}
