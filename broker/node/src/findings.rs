//! This broker's findings, which the status, the log and the metric `quire_findings` all read.
//!
//! A *condition* is logged when it starts and when it ends, and is shown in between. An *event* has no end: it waits here until
//! `running/events.rs` has stored it in the metadata.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_base::RESOLVED_TARGET;
use quire_engine::controller::image::events::{self, Event};
use quire_protocol::advice::Sentence;
use quire_protocol::sync::lock;
use quire_protocol::{BrokerId, PartitionIndex, command, is_internal_topic};
use tokio::sync::watch;

use crate::health_checks::{Check, Severity};

/// One condition to report to operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// A short sentence that stays the same while the condition lasts.
    pub summary: String,
    /// Current figures, and what to do.
    pub detail: Sentence,
    pub check: Check,
}

/// The task that reports a condition. Each report replaces the findings of its last one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reporter {
    ArchiveUploads,
    ArchiveUsers,
    CopiedArchive,
    RestorePoints,
    Journal,
    Links,
    Mirrors,
    Outages,
    Rebuild,
    Reserve,
    Resources,
    RoundTrips,
    StalledReplicas,
    Traces,
    Transactions,
    UnreadableLogs,
}

/// The current findings of one broker. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Findings {
    conditions: Arc<Mutex<BTreeMap<Reporter, Vec<Finding>>>>,
    /// The events that the metadata do not have yet, oldest first.
    pub unstored: watch::Sender<Vec<Event>>,
}

/// Shows a duration in one unit: `29 minutes`.
pub struct RoundedDuration(pub Duration);

impl Findings {
    /// Replaces the conditions that one task reports.
    pub fn report(&self, reporter: Reporter, now: Vec<Finding>) {
        let mut all = lock(&self.conditions);
        let before = all.entry(reporter).or_default();
        for Finding { summary, .. } in findings_not_in(before, &now) {
            tracing::info!(target: RESOLVED_TARGET, "no longer reported: {summary}");
        }
        for Finding { summary, detail, check } in findings_not_in(&now, before) {
            match check.severity() {
                Severity::Error => tracing::error!("{summary}: {detail}"),
                Severity::Warning => tracing::warn!("{summary}: {detail}"),
                Severity::Info | Severity::Event => unreachable!("{check:?} is no condition that is logged"),
            }
        }
        *before = now;
    }

    /// Logs an event, and queues it for the metadata. It replaces a queued event that it repeats.
    pub fn raise(&self, event: Event) {
        self.unstored.send_modify(|unstored| {
            if !unstored.iter().any(|earlier| event.repeats(earlier)) {
                log_event(&event);
            }
            events::push_bounded(unstored, event);
        });
    }

    /// Waits until no event is queued for the metadata. Call it before removing an event's evidence, or a crash would lose the event.
    pub async fn wait_until_stored(&self) {
        self.unstored.subscribe().wait_for(Vec::is_empty).await.expect("the sender is here");
    }

    pub fn of(&self, reporter: Reporter) -> Vec<Finding> {
        lock(&self.conditions).get(&reporter).cloned().unwrap_or_default()
    }

    pub fn all(&self) -> Vec<Finding> {
        lock(&self.conditions).values().flatten().cloned().collect()
    }
}

impl Finding {
    /// Returns the event that `broker` has found. Its texts must name no topic or group, unless the caller sets those fields.
    pub fn into_event(self, broker: BrokerId) -> Event {
        let Finding { check, summary, detail } = self;
        assert_eq!(check.severity(), Severity::Event, "{check:?} is a condition");
        Event { check: check.name().to_owned(), broker, summary, detail: detail.into(), ..Event::default() }
    }
}

pub fn log_event(event: &Event) {
    tracing::error!("{}: {}", event.summary, event.detail);
}

/// Starts the end of an event's detail that names partitions. Only readers who may describe all topics get that end.
pub const PARTITION_LIST_START: &str = "; the partitions are: ";
const NAMES_MAX: usize = 5;

/// Joins the first names, and counts the others.
pub fn list_first(names: &[String]) -> String {
    let (named, others) = names.split_at(names.len().min(NAMES_MAX));
    let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    named.join(", ") + &more
}

/// Names partitions, those of users' topics first.
pub fn list_partitions(mut partitions: Vec<(&str, PartitionIndex)>) -> String {
    partitions.sort_by_key(|(topic, index)| (is_internal_topic(topic), *topic, *index));
    list_first(&Vec::from_iter(partitions.iter().map(|(topic, index)| format!("{topic}-{index}"))))
}

/// Returns an event's stored detail with its commands, which follow from its check.
pub fn event_detail(event: &Event) -> Sentence {
    let advised = [
        (Check::ArchiveChanged, command!("archive checkpoint")),
        (Check::TransactionsCopied, command!("transaction list")),
    ];
    let own = advised.into_iter().filter(|(check, _)| check.name() == event.check);
    Sentence::restore(&event.detail, own.map(|(_, command)| command))
}

fn findings_not_in<'a>(these: &'a [Finding], others: &'a [Finding]) -> impl Iterator<Item = &'a Finding> {
    these.iter().filter(|finding| others.iter().all(|other| other.summary != finding.summary))
}

impl fmt::Display for RoundedDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(u64, &str); 3] = [(24 * 3600, "days"), (3600, "hours"), (60, "minutes")];
        let seconds = self.0.as_secs();
        let (unit, name) = UNITS.into_iter().find(|(unit, _)| seconds >= 2 * unit).unwrap_or((1, "seconds"));
        write!(f, "{} {name}", seconds / unit)
    }
}
