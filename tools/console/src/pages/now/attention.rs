//! The findings that need a person, each with a link and a command.

use std::cmp::Reverse;
use std::time::Duration;

use maud::{Html, html};
use quire_client::Finding;
use quire_command::choice::ClusterChoice;
use quire_command::cluster::brokers::{StatusLine, finding_detail, status_lines};
use quire_command::cluster::verdict::{drained_brokers, listed_warnings, summarize_health};
use quire_command::cluster_flags::with_cluster_flags;
use quire_command::output::{counted, thousands};

use super::Readings;
use super::sentence::{predicate, rounded};
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::monitor::{GroupRow, Health, Reading, Traffic};
use crate::pages::cluster::UNDER_REPLICATED_NOTE;
use crate::pages::cluster::findings::{DismissEvent, command_of, page_of};
use crate::view::{self, Tone};
use crate::{address, change};

/// The number of faults, of topics and of groups that are named. The rest is counted.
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
    /// The rest of a remedy whose command is not its end.
    after_command: String,
    /// Set for an event, which an administrator can dismiss.
    event_number: Option<u64>,
}

/// Returns the entries, worst first.
pub fn collect(choice: &ClusterChoice, readings: &Readings) -> Vec<Entry> {
    let mut entries = readings.health.value().map(|health| of_brokers(choice, health)).unwrap_or_default();
    if let Some(traffic) = readings.traffic.value() {
        entries.extend(of_topics(choice, traffic));
        // The verdict on the brokers covers replicas, but it needs Describe on the cluster.
        if readings.health.value().is_none() {
            entries.extend(of_replicas(choice, traffic));
        }
        entries.extend(of_groups(choice, traffic));
        entries.extend(of_dead_letters(choice, traffic));
    }
    entries.sort_by_key(|entry| Reverse(entry.tone));
    entries
}

pub fn render(context: &Context, readings: &Readings, entries: &[Entry]) -> Html {
    let may_dismiss = readings.health.value().is_some_and(|health| health.may_administer);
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
                        @if !entry.after_command.is_empty() { p { (view::text(&entry.after_command)) } }
                        @if may_dismiss && let Some(number) = entry.event_number {
                            (change::button(context, &DismissEvent { number }, "Dismiss"))
                        }
                    }
                }
            }
        } @else if failures.is_empty() {
            (view::empty_state(if is_pending { "Waiting for the cluster…" } else { "Nothing needs attention." }))
        }
    }
}

fn of_brokers(choice: &ClusterChoice, Health { report, disks, .. }: &Health) -> Vec<Entry> {
    let entry = |tone, subject, lines| Entry {
        tone,
        subject,
        address: "/cluster".to_owned(),
        lines,
        command: CommandLine::new(choice, "cluster status"),
        after_command: String::new(),
        event_number: None,
    };
    let mut entries = Vec::new();

    // Each finding has its own entry, which the verdict must not repeat.
    let mut without_findings = report.clone();
    without_findings.findings.clear();
    let verdict = summarize_health(&without_findings);
    if !verdict.is_well {
        let mut lines = vec![verdict.text];
        let mut causes = status_lines(report).into_iter().filter_map(|line| match line {
            StatusLine::Warning(cause) => Some(cause),
            StatusLine::Note(_) => None,
        });
        lines.extend(causes.by_ref().take(NAMED_MAX));
        lines.extend(causes.next().map(|_| "the Cluster page lists more".to_owned()));
        lines.extend((report.status.under_replicated > 0).then(|| UNDER_REPLICATED_NOTE.to_owned()));
        entries.push(entry(Tone::Bad, "Cluster".to_owned(), lines));
    }

    // The reporting broker is often not the one with the problem, so only the summary names a broker.
    entries.extend(listed_warnings(report).map(|finding| of_finding(choice, finding)));
    for broker in drained_brokers(&report.status) {
        let lines = vec![
            "the broker is drained, so it leads only where no other replica can".to_owned(),
            "after its maintenance, undo the drain".to_owned(),
        ];
        let command = CommandLine::new(choice, "cluster drain").argument(broker).flag("--undo", true);
        entries.push(Entry { command, ..entry(Tone::Warning, format!("Broker {broker}"), lines) });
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

/// The detail contains the command. The block with the button Copy takes its place, so that the command appears once.
fn of_finding(choice: &ClusterChoice, finding: &Finding) -> Entry {
    let detail = finding_detail(finding);
    let command = command_of(finding);
    let (before, after) = detail.split_once(&with_cluster_flags(&command)).unwrap_or((&detail, ""));
    Entry {
        tone: if finding.needs_action { Tone::Bad } else { Tone::Warning },
        subject: finding.summary.clone(),
        address: page_of(finding).map_or("/cluster", |(_, address)| address).to_owned(),
        lines: vec![before.trim_end().to_owned()],
        command: CommandLine::of(choice, command),
        after_command: after.trim_start_matches([' ', ',', ';', '.']).to_owned(),
        event_number: finding.event_number,
    }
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
        after_command: String::new(),
        event_number: None,
    });
    let rest = (topics.len() > NAMED_MAX).then(|| Entry {
        tone: Tone::Bad,
        subject: counted((topics.len() - NAMED_MAX) as u64, "more topic"),
        address: "/topics?sort=-health".to_owned(),
        lines: Vec::new(),
        command: CommandLine::new(choice, "topic list"),
        after_command: String::new(),
        event_number: None,
    });
    named.chain(rest).collect()
}

fn of_replicas(choice: &ClusterChoice, traffic: &Traffic) -> Option<Entry> {
    let partitions: u64 = traffic.topics.iter().map(|topic| topic.under_replicated).sum();
    (partitions > 0).then(|| Entry {
        tone: Tone::Warning,
        subject: "Topics".to_owned(),
        address: "/topics?sort=-health".to_owned(),
        lines: vec![format!("under-replicated: {}", counted(partitions, "partition"))],
        command: CommandLine::new(choice, "topic list"),
        after_command: String::new(),
        event_number: None,
    })
}

fn of_groups(choice: &ClusterChoice, traffic: &Traffic) -> Vec<Entry> {
    let mut groups: Vec<_> = traffic.groups.iter().filter(|group| group.needs_attention()).collect();
    groups.sort_by_key(|group| Reverse(group.urgency()));
    let tone = |group: &&GroupRow| if group.is_stuck() { Tone::Bad } else { Tone::Warning };
    let named = groups.iter().take(NAMED_MAX).map(|group| Entry {
        tone: tone(group),
        subject: format!("Group {}", group.name),
        address: address::group(&group.name),
        lines: match (&group.finding, &group.paused_by) {
            (Some(finding), _) => vec![finding.what.clone(), finding.todo.clone()],
            (None, Some(user)) => vec![
                format!("the group was paused by {user}, and its members get no records"),
                "resume it on its page".to_owned(),
            ],
            (None, None) => vec![format!("the group {}", predicate(group))],
        },
        command: CommandLine::new(choice, "group explain").argument(&group.name),
        after_command: String::new(),
        event_number: None,
    });
    let list = |tone, subject, lines| Entry {
        tone,
        subject,
        address: "/groups?sort=-behind".to_owned(),
        lines,
        command: CommandLine::new(choice, "group list"),
        after_command: String::new(),
        event_number: None,
    };
    let worst_of_rest = groups.iter().skip(NAMED_MAX).map(tone).max();
    let rest = worst_of_rest
        .map(|tone| list(tone, counted((groups.len() - NAMED_MAX) as u64, "more group"), Vec::new()));
    let missing = (!traffic.missing_groups.is_empty())
        .then(|| list(Tone::Warning, "Groups may be missing".to_owned(), traffic.missing_groups.clone()));
    let unmeasured = (traffic.unmeasured_groups > 0).then(|| {
        let cause =
            "the groups read too many partitions to check them all; each group's page checks it".to_owned();
        list(Tone::Warning, counted(traffic.unmeasured_groups as u64, "unchecked group"), vec![cause])
    });
    named.chain(rest).chain(missing).chain(unmeasured).collect()
}

fn of_dead_letters(choice: &ClusterChoice, traffic: &Traffic) -> Vec<Entry> {
    let topics = &traffic.dead_letters;
    let named = topics.iter().take(NAMED_MAX).map(|letters| Entry {
        tone: Tone::Warning,
        subject: format!("Dead letters of {}", letters.topic),
        address: address::dead_letters(&letters.topic),
        lines: vec![letters.finding().what, "fix the cause, then retry the letters".to_owned()],
        command: CommandLine::new(choice, "group retry")
            .argument(letters.group.as_deref().unwrap_or("GROUP"))
            .flag("--dry-run", true),
        after_command: String::new(),
        event_number: None,
    });
    let rest = (topics.len() > NAMED_MAX).then(|| Entry {
        tone: Tone::Warning,
        subject: counted((topics.len() - NAMED_MAX) as u64, "more dead-letter topic"),
        address: address::dead_letters(&topics[NAMED_MAX].topic),
        lines: Vec::new(),
        command: CommandLine::new(choice, "topic list"),
        after_command: String::new(),
        event_number: None,
    });
    named.chain(rest).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quire_client::{BrokerId, BrokerState, Timestamp};

    use super::super::fixtures::{brokers, group, stuck, traffic};
    use super::*;

    fn changed<T>(mut reading: Reading<T>, change: impl FnOnce(&mut T)) -> Reading<T> {
        let Reading::Current(value) = &mut reading else { panic!("the reading has no value") };
        change(Arc::get_mut(value).expect("the value is not shared"));
        reading
    }

    fn subjects(health: Reading<Health>, traffic: Reading<Traffic>) -> Vec<String> {
        let entries = collect(&ClusterChoice::default(), &Readings { health, traffic });
        entries.iter().map(|entry| format!("{}: {}", entry.tone.class(), entry.subject)).collect()
    }

    #[test]
    fn slow_groups_do_not_hide_a_stuck_one() {
        let first = |members| {
            let slow = ["a", "b", "c", "d"].map(|name| group(name, 1, Some(10), None));
            let groups = slow.into_iter().chain([stuck("e", members)]).collect();
            subjects(brokers(&[]), traffic(groups, Vec::new())).remove(0)
        };
        assert_eq!([first(1), first(0)], ["bad: Group e", "bad: 1 more group"]);
    }

    #[test]
    fn a_finding_has_one_entry_that_leads_to_its_page() {
        let finding =
            Finding::of_client(BrokerId(1), "transaction-hanging", "it hangs".into(), String::new());
        let health = changed(brokers(&[]), |it| it.report.findings.push(finding));
        let entries = collect(&ClusterChoice::default(), &Readings { health, traffic: Reading::Pending });
        let links = Vec::from_iter(entries.iter().map(|entry| (&*entry.subject, &*entry.address)));
        assert_eq!(links, [("it hangs", "/transactions")]);
    }

    #[test]
    fn unchecked_groups_are_a_warning() {
        let traffic = changed(traffic(Vec::new(), Vec::new()), |it| it.unmeasured_groups = 2);
        assert_eq!(subjects(brokers(&[]), traffic), ["warning: 2 unchecked groups"]);
    }

    #[test]
    fn missing_replicas_are_a_warning_without_a_verdict_on_the_brokers() {
        let traffic = || changed(traffic(Vec::new(), Vec::new()), |it| it.topics[0].under_replicated = 1);
        assert_eq!(subjects(Reading::Pending, traffic()), ["warning: Topics"]);
        assert_eq!(subjects(brokers(&[3]), traffic()), ["bad: Cluster"]);
    }

    #[test]
    fn a_replaced_broker_is_explained() {
        // All brokers of the fixture have the same address.
        let health = changed(brokers(&[]), |it| it.report.status.brokers[0].state = BrokerState::Fenced);
        let entries = collect(&ClusterChoice::default(), &Readings { health, traffic: Reading::Pending });
        assert!(entries[0].lines[1].contains("broker 2"), "{:?}", entries[0].lines);
    }

    #[test]
    fn a_finding_shows_its_command_once() {
        let command = quire_protocol::command!("topic list");
        let detail = format!("look first: {command}; then decide");
        let mut finding = Finding::of_client(BrokerId(1), "check", "summary".into(), detail);
        finding.command = Some(command);
        let entry = of_finding(&ClusterChoice::default(), &finding);
        assert_eq!([&*entry.lines.concat(), &*entry.after_command], ["look first:", "then decide"]);

        finding.event_number = Some(7);
        finding.event_at = Some(Timestamp(0));
        let entry = of_finding(&ClusterChoice::default(), &finding);
        assert!(entry.lines[0].ends_with("once you have dealt with it:"), "{:?}", entry.lines);
        assert!(entry.command.to_string().ends_with("cluster dismiss 7"));
    }
}
