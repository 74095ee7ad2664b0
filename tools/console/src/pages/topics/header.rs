//! The title and the tabs that all views of a topic share.

use maud::{Html, html};
use quire_client::Timestamp;
use quire_client::acl::{Operation, ResourceType};
use quire_command::time;
use quire_protocol::is_internal_topic;

use crate::address;
use crate::context::Context;
use crate::pages::mirrors;
use crate::pages::permissions::may_change;
use crate::view::{self, Tone};

/// Renders the header of topic `name`. `current_tab` is "Partitions", "Settings" or "Produce".
pub async fn header(context: &Context, name: &str, current_tab: &str) -> Html {
    render(context, name, current_tab, None).await
}

/// Renders the header above records. Its replay starts at `time`, if the page has one.
pub async fn records_header(context: &Context, name: &str, time: Option<Timestamp>) -> Html {
    render(context, name, "Records", time.filter(|time| *time != Timestamp::NONE)).await
}

async fn render(context: &Context, name: &str, current_tab: &str, replay_from: Option<Timestamp>) -> Html {
    let from = replay_from.map(time::show).unwrap_or_default();
    let tab = |label, path: &str| (label, format!("{}{path}", address::topic(name)));
    let mut tabs = vec![tab("Records", ""), tab("Partitions", "/partitions"), tab("Settings", "/settings")];
    let source = mirrors::source_of(context, name).await;
    if !is_internal_topic(name)
        && source.is_none()
        && may_change(context, Operation::Write, ResourceType::Topic, name).await
    {
        tabs.push(tab("Produce", "/produce"));
    }
    let actions = html! {
        @if is_internal_topic(name) { (view::badge(Tone::Neutral, "internal")) }
        @if let Some(source) = source { (view::badge(Tone::Neutral, html! { "read-only mirror of " (view::text(&source)) })) }
        a.button href=(address::with_query("/groups", &[("filter", name)])) { "Consumer groups" }
        a.button href=(address::with_query("/replay", &[("topic", name), ("from", from.as_str())])) {
            "Replay" @if replay_from.is_some() { " from here" }
        }
    };
    html! { (view::heading(view::text(name), actions)) (view::tabs(current_tab, &tabs)) }
}
