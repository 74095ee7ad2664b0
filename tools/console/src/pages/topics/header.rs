//! The title and the tabs that all views of a topic share.

use maud::{Markup, html};
use quire_protocol::is_internal_topic;

use crate::address;
use crate::context::Context;
use crate::view::{self, Tone};

/// Renders the header of topic `name`. `current_tab` is "Records", "Partitions", "Settings" or "Produce".
pub fn header(context: &Context, name: &str, current_tab: &str) -> Markup {
    let tab = |label, path: &str| (label, format!("{}{path}", address::topic(name)));
    let mut tabs = vec![tab("Records", ""), tab("Partitions", "/partitions"), tab("Settings", "/settings")];
    if context.allows_changes() && !is_internal_topic(name) {
        tabs.push(tab("Produce", "/produce"));
    }
    let actions = html! {
        @if is_internal_topic(name) { (view::badge(Tone::Neutral, "internal")) }
        a.button href=(address::with_query("/replay", &[("topic", name)])) { "Replay" }
    };
    html! { (view::heading(view::text(name), actions)) (view::tabs(current_tab, &tabs)) }
}
