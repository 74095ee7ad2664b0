//! The findings that need a person, each with a link and a command.

use std::cmp::Reverse;
use std::time::Duration;

use maud::{Markup, html};
use quire_command::choice::ClusterChoice;
use quire_command::cluster::verdict::summarize_health;
use quire_command::group::explain::Severity;
use quire_command::output::{counted, thousands};

use super::Readings;
use super::sentence::{predicate, rounded};
use crate::address;
use crate::command_line::CommandLine;
use crate::monitor::{Health, Reading, Traffic};
use crate::view::{self, Tone};

/// The number of topics, and of groups, that are named. A further entry counts the rest.
const NAMED_MAX: usize = 4;
/// A disk that will be full within this time is a finding.
pub const DISK_WARNING_TIME: Duration = Duration::from_secs(24 * 60 * 60);

/// One entry of the list.
pub struct Entry {
    pub tone: Tone,
    /// The text of the link.
    subject: String,
    address: String,
    /// The problem, and then the remedy if one is known.
    lines: Vec<String>,
    command: CommandLine,
}

/// Returns the entries, worst first.
pub fn collect(choice: &ClusterChoice, readings: &Readings) -> Vec<Entry> {
    let mut entries = readings.health.value().map(|health| of_brokers(choice, health)).unwrap_or_default();
    if let Some(traffic) = readings.traffic.value() {
        entries.extend(of_topics(choice, traffic));
        entries.extend(of_groups(choice, traffic));
    }
    entries.sort_by_key(|entry| Reverse(entry.tone));
    entries
}

pub fn render(readings: &Readings, entries: &[Entry]) -> Markup {
    let failures = readings.failures();
    let is_pending =
        matches!(readings.health, Reading::Pending) || matches!(readings.traffic, Reading::Pending);
    html! {
        @for failure in &failures { .padded { (view::failure(failure)) } }
        @if !entries.is_empty() {
            ul.findings {
                @for entry in entries {
                    li {
                        (view::badge(entry.tone, if entry.tone == Tone::Bad { "problem" } else { "warning" }))
                        a href=(entry.address) { (view::text(&entry.subject)) }
                        @for (index, line) in entry.lines.iter().enumerate() { p.muted[index > 0] { (view::text(line)) } }
                        (entry.command)
                    }
                }
            }
        } @else if failures.is_empty() {
            (view::empty_state(if is_pending { "Waiting for the cluster…" } else { "Nothing needs attention." }))
        }
    }
}

fn of_brokers(choice: &ClusterChoice, Health { report, disks }: &Health) -> Vec<Entry> {
    let entry = |tone, subject, lines| Entry {
        tone,
        subject,
        address: "/cluster".to_owned(),
        lines,
        command: CommandLine::new(choice, "cluster status"),
    };
    let (verdict, mut entries) = (summarize_health(report), Vec::new());
    if !verdict.is_well {
        let causes = report.unwritable.iter().map(|it| format!("broker {}: {}", it.broker, it.why));
        entries.push(entry(
            Tone::Bad,
            "Cluster".to_owned(),
            [verdict.text].into_iter().chain(causes).collect(),
        ));
    }
    for finding in &report.findings {
        let tone = if finding.needs_action { Tone::Bad } else { Tone::Warning };
        entries.push(entry(
            tone,
            format!("Reported by broker {}", finding.reported_by),
            vec![finding.summary.clone(), finding.detail.clone()],
        ));
    }
    for disk in disks {
        let Some(left) = disk.full_in.filter(|left| *left < DISK_WARNING_TIME) else { continue };
        let lines = vec![
            format!("at this rate, its disk is full in {}", rounded(left)),
            "shorten the retention of large topics, or add space".to_owned(),
        ];
        entries.push(entry(Tone::Warning, format!("Broker {}", disk.broker), lines));
    }
    entries
}

fn of_topics(choice: &ClusterChoice, traffic: &Traffic) -> Vec<Entry> {
    let topics: Vec<_> = traffic.topics.iter().filter(|topic| topic.unavailable > 0).collect();
    let named = topics.iter().take(NAMED_MAX).map(|topic| Entry {
        tone: Tone::Bad,
        subject: format!("Topic {}", topic.name),
        address: format!("{}/partitions", address::topic(&topic.name)),
        lines: vec![format!(
            "unavailable: {} of {}",
            thousands(topic.unavailable),
            counted(topic.partitions, "partition")
        )],
        command: CommandLine::new(choice, "topic describe").argument(&topic.name),
    });
    let rest = (topics.len() > NAMED_MAX).then(|| Entry {
        tone: Tone::Bad,
        subject: counted((topics.len() - NAMED_MAX) as u64, "more topic"),
        address: "/topics?sort=-health".to_owned(),
        lines: Vec::new(),
        command: CommandLine::new(choice, "topic list"),
    });
    named.chain(rest).collect()
}

fn of_groups(choice: &ClusterChoice, traffic: &Traffic) -> Vec<Entry> {
    let mut groups: Vec<_> = traffic.groups.iter().filter(|group| group.needs_attention()).collect();
    groups.sort_by_key(|group| Reverse((group.members > 0, group.behind)));
    let named = groups.iter().take(NAMED_MAX).map(|group| Entry {
        tone: if group.finding.as_ref().is_some_and(|it| it.weight == Severity::Stuck) {
            Tone::Bad
        } else {
            Tone::Warning
        },
        subject: format!("Group {}", group.name),
        address: address::group(&group.name),
        lines: match &group.finding {
            Some(finding) => vec![finding.what.clone(), finding.todo.clone()],
            None => vec![format!("the group {}", predicate(group))],
        },
        command: CommandLine::new(choice, "group explain").argument(&group.name),
    });
    let list = |subject, lines| Entry {
        tone: Tone::Warning,
        subject,
        address: "/groups?sort=-behind".to_owned(),
        lines,
        command: CommandLine::new(choice, "group list"),
    };
    let rest = (groups.len() > NAMED_MAX)
        .then(|| list(counted((groups.len() - NAMED_MAX) as u64, "more group"), Vec::new()));
    let missing = (!traffic.missing_groups.is_empty())
        .then(|| list("Groups may be missing".to_owned(), traffic.missing_groups.clone()));
    named.chain(rest).chain(missing).collect()
}
