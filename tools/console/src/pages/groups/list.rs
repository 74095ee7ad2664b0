//! The list of groups.

use std::sync::Arc;

use axum::extract::State;
use axum::routing::get;
use maud::{Html, html};
use quire_client::GroupState;
use quire_command::group::explain::Severity;
use quire_command::group::state_name;
use quire_command::output::{counted, thousands};
use quire_command::time::format_duration;

use super::findings;
use crate::address;
use crate::context::{Context, Routes};
use crate::monitor::{GroupRow, Traffic, Trend};
use crate::pages::list::{Column, List, ListParams, figure, format_lag};
use crate::params::Params;
use crate::view::{self, Section, Tone};

const TOPICS_SHOWN_MAX: usize = 2;

static LIST: List<GroupRow> = List {
    section: Section::Groups,
    title: "Groups",
    path: "/groups",
    stream: "/group-list/events",
    columns: &[
        Column {
            key: "name",
            title: "Group",
            class: "wide",
            compare: |a, b| a.name.cmp(&b.name),
            cell: |group| html! { a href=(address::group(&group.name)) { (view::name(&group.name)) } },
        },
        Column {
            key: "state",
            title: "State",
            class: "",
            compare: |a, b| state_order(a).cmp(&state_order(b)),
            cell: render_state,
        },
        Column {
            key: "members",
            title: "Members",
            class: "number optional",
            compare: |a, b| a.members.cmp(&b.members),
            cell: |group| html! { (thousands(group.members.into())) },
        },
        Column {
            key: "topics",
            title: "Topics",
            class: "clip optional",
            compare: |a, b| a.topics.cmp(&b.topics),
            cell: render_topics,
        },
        Column {
            key: "lag",
            title: "Lag",
            class: "number",
            compare: |a, b| a.lag.cmp(&b.lag),
            cell: render_lag,
        },
        Column {
            key: "behind",
            title: "Time behind",
            class: "number",
            compare: |a, b| a.behind.cmp(&b.behind),
            cell: |group| {
                figure(
                    group.behind.map(|it| if it.is_zero() { "0 s".to_owned() } else { format_duration(it) }),
                )
            },
        },
        Column {
            key: "trend",
            title: "Trend",
            class: "trend optional",
            compare: |a, b| (a.is_behind(), a.trend).cmp(&(b.is_behind(), b.trend)),
            cell: render_trend,
        },
    ],
    rows: |traffic| &traffic.groups,
    matches: |group, filter| {
        group.topics.iter().chain([&group.name]).any(|name| name.to_lowercase().contains(filter))
    },
    is_last: |_| false,
    notices,
    footnote: super::LAG_NOTE,
    empty: "The cluster has no groups yet, or none that you may join.",
};

pub fn routes() -> Routes {
    let page = async |State(context): State<Arc<Context>>, Params(params): Params<ListParams>| {
        LIST.page(&context, &params, html! {}).await
    };
    let events = async |State(context): State<Arc<Context>>, Params(params): Params<ListParams>| {
        LIST.events(&context, params)
    };
    Routes::new().route(LIST.path, get(page)).route(LIST.stream, get(events))
}

fn notices(traffic: &Traffic) -> Html {
    html! {
        @for cause in &traffic.missing_groups { p.notice.warning { "Groups may be missing: " (view::text(cause)) "." } }
        @if traffic.unmeasured_groups > 0 {
            p.notice {
                "The groups read too many partitions to measure them all. The lag of " (counted(traffic.unmeasured_groups as u64, "group"))
                " is only on each group's page."
            }
        }
    }
}

fn state_order(group: &GroupRow) -> (Option<std::cmp::Reverse<Severity>>, bool, &'static str) {
    let severity =
        group.finding.as_ref().map(|finding| finding.weight).or(group.is_behind().then_some(Severity::Slow));
    (severity.map(std::cmp::Reverse), group.members > 0, state_name(group.state))
}

/// Every group that needs attention has a badge, because phones do not show the trend.
fn render_state(group: &GroupRow) -> Html {
    let tone = if group.state == GroupState::Reconciling { Tone::Warning } else { Tone::Neutral };
    html! {
        span.optional { (view::badge(tone, state_name(group.state))) }
        @if group.is_share_group { " " span.optional { (view::badge(Tone::Neutral, "share group")) } }
        @if let Some(by) = &group.paused_by { " " span title={ "paused by " (by) } { (view::badge(Tone::Warning, "paused")) } }
        @if let Some(finding) = &group.finding {
            " " (findings::render_badge(finding, group.members > 0))
        } @else if group.is_behind() && group.paused_by.is_none() {
            " " (view::badge(Tone::Warning, "behind"))
        }
    }
}

fn render_topics(group: &GroupRow) -> Html {
    html! {
        @for (index, topic) in group.topics.iter().take(TOPICS_SHOWN_MAX).enumerate() {
            @if index > 0 { ", " }
            (view::text(topic))
        }
        @if group.topics.len() > TOPICS_SHOWN_MAX { span.muted { " and " (group.topics.len() - TOPICS_SHOWN_MAX) " more" } }
    }
}

fn render_lag(group: &GroupRow) -> Html {
    if group.topics.is_empty() {
        return view::absent("no topics");
    }
    figure(group.lag.map(|lag| format_lag(lag, group.is_lag_inexact)))
}

fn render_trend(group: &GroupRow) -> Html {
    html! {
        (view::sparkline(&group.recent_lags))
        @match group.trend {
            _ if group.waits_for_transaction => span class=(if group.needs_attention() { "warning" } else { "muted" }) {
                "waits for a transaction"
            },
            _ if group.behind.is_some() && !group.needs_attention() => span.muted {
                @if group.members > 0 { "keeping up" } @else { "caught up" }
            },
            Some(trend) => span class=(if trend == Trend::Rising { "warning" } else { "muted" }) { (trend.phrase()) },
            None if group.lag.is_some() => span.muted { "measuring…" },
            None => {},
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::now::fixtures::group;

    #[test]
    fn a_group_that_is_behind_has_a_badge_before_it_has_a_finding() {
        let has_badge = |seconds| {
            render_state(&group("a", 1, Some(seconds), Some(Trend::Rising)))
                .into_string()
                .ends_with(">behind</span>")
        };
        assert_eq!([9, 10].map(has_badge), [false, true]);
    }
}
