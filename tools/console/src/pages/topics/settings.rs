//! The tab Settings: each setting with its meaning, and the forms that resize, trim and delete the topic.

use std::sync::Arc;

use axum::extract::{Path, State};
use maud::{Html, html};
use quire_client::TopicDescription;
use quire_client::acl::{Operation, ResourceType};
use quire_command::archive;
use quire_command::topic::settings::{check_value, format_value, meaning, setting_note};
use quire_protocol::is_internal_topic;
use quire_protocol::topic_config::kafka::REQUESTED;
use serde::Deserialize;

use super::change_setting::ChangeSetting;
use super::{delete, header, lookup, resize, trim};
use crate::context::Context;
use crate::pages::mirrors;
use crate::pages::permissions::{may_administer, may_change};
use crate::params::Params;
use crate::view::{self, Page, PageError, Section, Tone};
use crate::{address, change};

#[derive(Deserialize)]
pub struct Query {
    /// The setting whose form is open.
    edit: Option<String>,
}

pub fn address(topic: &str) -> String {
    format!("{}/settings", address::topic(topic))
}

pub async fn page(
    State(context): State<Arc<Context>>,
    Path(name): Path<String>,
    Params(query): Params<Query>,
) -> Result<Page, PageError> {
    let topic = lookup::describe(&context, &name).await?;
    let may = |operation| may_change(&context, operation, ResourceType::Topic, &name);
    let (may_configure, may_resize, may_delete, may_reassign) = tokio::join!(
        may(Operation::AlterConfigs),
        may(Operation::Alter),
        may(Operation::Delete),
        may_administer(&context)
    );
    let is_mirror = mirrors::source_of(&context, &name).await.is_some();
    let may_resize = may_resize && !is_mirror;
    let is_archive_off = archive::is_wanted_but_off(&context.client.admin(), &topic, true).await;
    let list = html! {
        ul.settings { @for (key, value) in &topic.config {
            (render_row(&context, &topic, (key, value), query.edit.as_deref(), may_configure))
        } }
    };
    let body = html! {
        (header(&context, &name, "Settings").await)
        @if is_internal_topic(&name) {
            p.notice {
                "The brokers manage this topic. They refuse to delete it, trim it, add partitions, \
                 or change a setting that protects its records."
            }
        }
        @if is_mirror { (mirrors::read_only_notice()) }
        @if is_archive_off { p.notice { "This topic is not archived, because the cluster's archive is off." } }
        @let has_forms = may_reassign || may_resize || may_delete;
        .with-aside[has_forms] {
            (view::panel("Settings", list))
            @if has_forms {
                .stack {
                    @if may_reassign { (resize::replicas_panel(&context, &topic)) }
                    @if !is_internal_topic(&name) {
                        @if may_resize { (resize::partitions_panel(&context, &topic)) }
                        @if may_delete && !is_mirror { (trim::render_panel(&context, &name)) }
                        @if may_delete { (delete::render_panel(&context, &name)) }
                    }
                }
            }
        }
    };
    Ok(Page::new(Section::Topics, &format!("Settings of {name}"), body))
}

/// Renders a value in human form, followed by the stored one if that differs.
pub fn value_with_unit(key: &str, value: &str) -> Html {
    html! {
        @match format_value(key, value) {
            Some(formatted) => { strong { (formatted) } " " code.muted { (value) } }
            None if value.is_empty() => (view::absent("empty")),
            None => strong { (view::text(value)) },
        }
    }
}

fn render_row(
    context: &Context,
    topic: &TopicDescription,
    (key, value): (&str, &str),
    edited_key: Option<&str>,
    may_configure: bool,
) -> Html {
    let is_open = edited_key == Some(key);
    let note = setting_note(topic, key);
    let can_change = may_configure && !key.ends_with(REQUESTED);
    let form_address = address::with_query(&address(&topic.name), &[("edit", key)]);
    let exact = format_value(key, value).filter(|it| check_value(topic, key, it).is_ok_and(|it| it == value));
    let fields = html! {
        input type="hidden" name="topic" value=(topic.name);
        input type="hidden" name="key" value=(key);
        .toolbar {
            (view::field("New value", html! {
                input name="value" value=(exact.as_deref().unwrap_or(value)) required autofocus autocomplete="off";
            }))
            button.primary { "Preview" }
            @if !note.is_empty() { (change::button(context, &ChangeSetting::reset(&topic.name, key), "Reset to default")) }
            a.button href=(address(&topic.name)) { "Cancel" }
        }
    };
    html! {
        li {
            code.name { (view::text(key)) }
            .value {
                (value_with_unit(key, value)) " "
                @if note.is_empty() { span.label { "default" } } @else { (view::badge(Tone::Neutral, note)) }
            }
            @if can_change && !is_open { a href=(form_address) aria-label={ "Change " (key) } { "Change" } }
            @if let Some(meaning) = meaning(key) { p.muted { (meaning) } }
            @if can_change && is_open { (change::form::<ChangeSetting>(context, fields)) }
        }
    }
}
