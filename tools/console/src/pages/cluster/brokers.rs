//! Renders a cluster's report: the verdict, the figures, the brokers and the findings.

use maud::{Html, html};
use quire_client::Severity;
use quire_client::{BrokerDetails, BrokerState, BrokerStatus, ClusterDescription, ClusterReport};
use quire_command::cluster::brokers::{self, StatusLine};
use quire_command::cluster::verdict::{describe_drained, listed_warnings, summarize_with_imbalance};
use quire_command::output::{bytes, thousands};

use super::drain::Drain;
use super::findings::{DismissEvent, page_of};
use super::{UNDER_REPLICATED_NOTE, local};
use crate::change;
use crate::context::Context;
use crate::monitor::{Health, used_percent};
use crate::view::{self, Tone};

const COLUMNS: [(&str, &str); 10] = [
    ("Broker", "number"),
    ("State", ""),
    ("Quorum", "optional"),
    ("Address", "detail"),
    ("Rack", "detail"),
    ("Version", "detail"),
    ("Leads / preferred", "number optional"),
    ("In sync / replicas", "number optional"),
    ("Disk", "detail"),
    ("Actions", "number pinned"),
];

pub fn report(context: &Context, Health { report, imbalance, .. }: &Health, may_change: bool) -> Html {
    let verdict = summarize_with_imbalance(report, imbalance.as_deref());
    let status = &report.status;
    let has_warnings =
        listed_warnings(report).next().is_some() || imbalance.is_some() || describe_drained(status).is_some();
    let tone = match (verdict.is_well, has_warnings) {
        (true, false) => Tone::Good,
        (true, true) => Tone::Warning,
        (false, _) => Tone::Bad,
    };
    let count = |label, count: u32, tone: Tone| {
        view::stat(
            label,
            html! { span class=[(count > 0).then_some(tone.class())] { (thousands(count.into())) } },
        )
    };
    let columns = &COLUMNS[..COLUMNS.len() - usize::from(!may_change)];
    let rows = html! { @for broker in &status.brokers { (render_row(context, report, broker, may_change)) } };
    html! {
        p.notice.cluster-verdict.(tone.class()) { (view::text(&verdict.text)) }
        @if status.under_replicated > 0 { p.muted.cluster-note { (UNDER_REPLICATED_NOTE) } }
        @if let Some(imbalance) = imbalance { p.muted.cluster-note { (view::text(imbalance)) } }
        dl.stats.not-administrator[!may_change] {
            (view::stat("Partitions", thousands(status.partitions.into())))
            (count("Offline", status.offline, Tone::Bad))
            (count("Under-replicated", status.under_replicated, Tone::Warning))
            (count("Recovering", status.recovering, Tone::Warning))
            (count("Moving", status.reassigning, Tone::Neutral))
            (count("Leaders to move back", status.unbalanced, Tone::Neutral))
        }
        (view::panel("Brokers", view::table("Brokers", columns, rows)))
        (render_findings(context, report, may_change))
    }
}

/// Renders the brokers as every user may see them.
pub fn render_addresses(cluster: &ClusterDescription) -> Html {
    let rows = html! {
        @for broker in &cluster.brokers {
            tr {
                td.number { (broker.id.0) }
                td.mono { (view::text(&broker.host)) ":" (broker.port) }
                td.clip { (view::text(broker.rack.as_deref().unwrap_or("–"))) }
                td.wide { @if cluster.controller == Some(broker.id) { "controller" } }
            }
        }
    };
    let columns = [("Broker", "number"), ("Address", ""), ("Rack", ""), ("Quorum", "wide")];
    html! {
        p.notice.not-administrator { "Only administrators and viewers may see the health, leaders and disks of brokers." }
        (view::panel("Brokers", view::table("Brokers", &columns, rows)))
    }
}

fn render_row(context: &Context, report: &ClusterReport, status: &BrokerStatus, may_change: bool) -> Html {
    let (broker, id) = (&status.broker, status.broker.id);
    let (details, is_silent) = (brokers::broker_details(report, id), report.status.unasked.contains(&id));
    let is_running = local::is_running(context, id);
    let is_draining = status.state == BrokerState::Draining;
    let may_drain = is_draining || (status.state == BrokerState::Unfenced && report.status.brokers.len() > 1);
    let share = |part: u32, whole: u32| html! { (thousands(part.into())) span.muted { " / " (thousands(whole.into())) } };
    html! {
        tr {
            td.number { strong { (id.0) } }
            td { (render_state(status, is_silent, is_running == Some(false))) }
            td.optional { (brokers::quorum_role(&report.status, id)) }
            td.detail.mono { (view::text(&broker.host)) ":" (broker.port) }
            td.detail.clip { (view::text(broker.rack.as_deref().unwrap_or("–"))) }
            td.detail { (details.map_or_else(view::unknown, |details| view::text(&details.version))) }
            td.number.optional { (share(status.leads, status.preferred)) }
            td.number.optional { (share(status.in_sync, status.replicas)) }
            td.detail { (details.filter(|details| details.disk_size_bytes > 0).map_or_else(view::unknown, render_disk)) }
            @if may_change {
                td.pinned { .actions.broker-actions {
                    @if may_drain && is_running != Some(false) {
                        @let label = if is_draining { "Undo drain" } else { "Drain" };
                        (change::button(context, &Drain { broker: id.0, undo: is_draining }, label))
                    }
                    @if let Some(is_running) = is_running { (local::render_buttons(context, id, is_running)) }
                } }
            }
        }
    }
}

/// A broker that does not respond is not shown as serving, although the metadata may still say so.
fn render_state(status: &BrokerStatus, is_silent: bool, is_stopped: bool) -> Html {
    let remark = brokers::remark(status, is_silent);
    let tone = match status.state {
        BrokerState::Unfenced => Tone::Good,
        BrokerState::Draining => Tone::Warning,
        BrokerState::Fenced => Tone::Bad,
    };
    html! {
        @if is_stopped { (view::badge(Tone::Bad, "stopped")) }
        @else if is_silent { (view::badge(Tone::Bad, remark.unwrap_or_default())) }
        @else {
            (view::badge(tone, brokers::state_name(status.state)))
            @if let Some(remark) = remark { " " span.warning { (remark) } }
        }
    }
}

fn render_disk(details: &BrokerDetails) -> Html {
    let (size, free) = (details.disk_size_bytes, details.disk_free_bytes);
    html! {
        progress.neutral max="100" value=(used_percent(size, free)) aria-label="Used disk space" {}
        " " (bytes(free)) span.muted { " free" span.disk-size { " of " (bytes(size)) } }
    }
}

fn render_findings(context: &Context, report: &ClusterReport, may_change: bool) -> Html {
    let lines = brokers::status_lines(report);
    if lines.is_empty() && report.findings.is_empty() {
        return html! {};
    }
    let list = html! {
        ul.findings {
            @for finding in &report.findings {
                li {
                    (match finding.severity {
                        Severity::Info => view::badge(Tone::Neutral, "note"),
                        Severity::Warning => view::badge(Tone::Warning, "warning"),
                        _ => view::badge(Tone::Bad, "act now"),
                    })
                    p {
                        strong { (view::text(&finding.summary)) }
                        @if let Some((title, address)) = page_of(finding) { " · " a href=(address) { (title) } }
                    }
                    p.muted { (view::text(&brokers::finding_detail(finding))) }
                    @if may_change && let Some(number) = finding.event_number {
                        (change::button(context, &DismissEvent { number }, "Dismiss"))
                    }
                }
            }
            @for line in &lines {
                @match line {
                    StatusLine::Warning(text) => li { (view::badge(Tone::Warning, "warning")) p { (view::text(text)) } },
                    StatusLine::Note(text) => li { (view::badge(Tone::Neutral, "note")) p { (view::text(text)) } },
                }
            }
        }
    };
    view::panel("Findings", list)
}
