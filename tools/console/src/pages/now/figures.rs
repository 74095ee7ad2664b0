//! The totals of the cluster, and its disks.

use maud::{Html, html};
use quire_client::BrokerState;
use quire_command::output::{bytes, thousands};

use super::Readings;
use super::attention::DISK_WARNING_TIME;
use super::sentence::rounded;
use crate::monitor::{Disk, Health, Reading, TopicRow, Traffic, used_percent};
use crate::pages::list::{figure, format_lag, format_rate};
use crate::view;

/// Internal topics count as on the other pages, except in the rate. A total is unknown if one of its parts is.
pub fn render_totals(readings: &Readings) -> Html {
    let traffic = readings.traffic.value();
    let sum = |part: fn(&TopicRow) -> Option<u64>| traffic?.topics.iter().map(part).sum::<Option<u64>>();
    let rate = traffic.and_then(|it| {
        it.topics.iter().filter(|topic| !topic.is_internal).map(|topic| topic.rate).sum::<Option<f64>>()
    });
    let complete = traffic.filter(|traffic| traffic.missing_groups.is_empty());
    let has_no_groups = traffic.is_some_and(|traffic| traffic.charts.lag.series.is_empty());
    let lag = match complete {
        Some(traffic) if traffic.groups.is_empty() => view::absent("no groups"),
        _ => figure(complete.and_then(total_lag)),
    };
    html! {
        dl.stats.no-groups[has_no_groups] {
            @if !readings.is_health_refused() { (view::stat("Brokers up", figure(readings.health.value().map(brokers_up)))) }
            (view::stat("Topics", figure(sum(|_| Some(1)).map(thousands))))
            (view::stat("Partitions", figure(sum(|topic| Some(topic.partitions)).map(thousands))))
            (view::stat("Size without replicas", figure(sum(|topic| topic.size_bytes).map(bytes))))
            (view::stat("Records written/s", figure(rate.map(format_rate))))
            (view::stat("Groups", figure(complete.map(|traffic| thousands(traffic.groups.len() as u64)))))
            (view::stat("Lag in records", lag))
        }
        @if readings.is_health_refused() { p.label.now-scope { "These figures cover only the topics and groups that you may see." } }
    }
}

pub fn render_disks(readings: &Readings) -> Html {
    const COLUMNS: [(&str, &str); 4] =
        [("Broker", ""), ("Used", "used"), ("Free", "number"), ("Full in", "number")];
    match &readings.health {
        _ if readings.is_health_refused() => {
            view::empty_state("Only administrators and viewers may see the brokers' health and disks.")
        }
        Reading::Pending => view::empty_state("Waiting for the cluster…"),
        Reading::Current(health) if !health.disks.is_empty() => {
            let rows = html! {
                @for id in health.report.status.brokers.iter().map(|status| status.broker.id) {
                    @match health.disks.iter().find(|disk| disk.broker == id) {
                        Some(disk) => (disk_row(disk)),
                        None => tr { td { (id) } td colspan="3" { (view::unknown()) } },
                    }
                }
            };
            view::table("Disks", &COLUMNS, rows)
        }
        _ => view::empty_state("No broker has reported its disk."),
    }
}

fn brokers_up(Health { report, .. }: &Health) -> String {
    let status = &report.status;
    let up = status
        .brokers
        .iter()
        .filter(|it| it.state != BrokerState::Fenced && !status.unasked.contains(&it.broker.id));
    format!("{} of {}", up.count(), status.brokers.len())
}

fn total_lag(traffic: &Traffic) -> Option<String> {
    let readers = || traffic.groups.iter().filter(|group| !group.topics.is_empty());
    let lag: u64 = readers().map(|group| group.lag).sum::<Option<u64>>()?;
    let is_inexact = readers().any(|group| group.is_lag_inexact && group.lag > Some(0));
    Some(format_lag(lag, is_inexact))
}

fn disk_row(disk: &Disk) -> Html {
    let percent = used_percent(disk.size_bytes, disk.free_bytes);
    let is_urgent = disk.full_in.is_some_and(|left| left < DISK_WARNING_TIME);
    html! {
        tr {
            td { (disk.broker) }
            td.used {
                progress.warning[percent >= 90] max="100" value=(percent)
                    aria-label={ "Disk of broker " (disk.broker) } {} " " (percent) "%"
            }
            td.number { (bytes(disk.free_bytes)) }
            td.number.warning[is_urgent] {
                @match disk.full_in {
                    Some(left) => (rounded(left)),
                    None => span.muted title="A forecast needs two minutes of steady growth" { "–" },
                }
            }
        }
    }
}
