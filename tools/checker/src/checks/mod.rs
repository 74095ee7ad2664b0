//! The safety properties of a history, one per file, and the checker that applies them all.
//!
//! Definitions follow Jepsen's `kafka` workload. The checker is pure and incremental, so the history need not be in
//! memory. Its state grows only with the number of values sent, and n values take O(n log n) time.
//!
//! ```
//! use quire_checker::checks::{Checker, Property};
//! use quire_checker::history::Operation;
//!
//! let topic = "00000000000000000000000000000007";
//! let history = format!("0 0 1 invoke send {topic}-0 1:1\n1 9 1 ok send {topic}-0 1:1 at 0");
//! let mut checker = Checker::default();
//! for line in history.lines() {
//!     checker.observe(&line.parse::<Operation>()?);
//! }
//! let verdict = checker.finish();
//! assert_eq!(verdict.acknowledged, 1);
//! // The value was acknowledged but never read.
//! assert_eq!(verdict.violated_properties(), [Property::Unseen]);
//! # Ok::<(), quire_checker::history::InvalidOperation>(())
//! ```

pub mod transfers;

mod aborted_reads;
mod broken_conditions;
mod compacted_values;
mod deposed_leaders;
mod duplicates;
mod external_order;
mod forgotten_commits;
mod inconsistent_offsets;
mod inexact_copies;
mod lost_writes;
mod missed_records;
mod non_monotonic_polls;
mod non_monotonic_sends;
mod phantoms;
mod replica_divergence;
mod resurrections;
mod skips;
mod stale_gets;
mod state;
mod torn_transactions;
mod unseen;

#[cfg(test)]
mod generated;
#[cfg(test)]
mod known_bugs;

use std::fmt;
use std::time::Duration;

use quire_protocol::frame::Chain;
use quire_protocol::{BrokerId, LeaderEpoch, Offset, TopicPartition};

use super::history::{
    Action, ApplicationAction, InvalidOperation, Kind, Operation, Phase, Process, Read, SendDetails, Value,
};
use state::HistoryState;

/// Violations of one property that are described in full. Further ones are only counted.
const EXAMPLES_MAX: usize = 10;

/// A safety property of histories, named after its violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Property {
    /// One offset of a partition has one value.
    InconsistentOffsets,
    /// One value has one offset.
    Duplicates,
    /// A record that was acknowledged or read stays in the log.
    LostWrites,
    /// Every acknowledged record is eventually read.
    Unseen,
    /// A write that failed, or whose transaction was aborted, is never read.
    AbortedReads,
    /// A consumer never skips an offset.
    Skips,
    /// A consumer never goes back to an earlier offset.
    NonMonotonicPolls,
    /// A producer's records are stored in the order in which it sent them.
    NonMonotonicSends,
    /// A record sent after an acknowledgement gets a higher offset than the acknowledged one.
    ExternalOrder,
    /// Every record that is read was sent.
    Phantoms,
    /// Records that retention deleted never reappear.
    Resurrections,
    /// A deposed leader acknowledges nothing.
    DeposedLeaders,
    /// Replicas are identical below their high watermarks.
    ReplicaDivergence,
    /// A transaction's records are all stored, or none of them.
    TornTransactions,
    /// A process that must read a partition receives every committed record.
    MissedRecords,
    /// A process that must read a compacted partition ends with the last committed record of each key.
    CompactedValues,
    /// A copy of a topic has each of its records once.
    InexactCopies,
    /// A member starts at its group's committed offset, or later.
    ForgottenCommits,
    /// A conditional append succeeds exactly if its condition holds.
    BrokenConditions,
    /// A read by key returns the key's last record, except shortly after a change of leader.
    StaleGets,
}

impl Property {
    /// The properties that a history without [`ApplicationAction`]s can violate, in the order of the drill's reports.
    pub const OF_PLAIN_RECORDS: [Property; 13] = [
        Property::InconsistentOffsets,
        Property::Duplicates,
        Property::LostWrites,
        Property::Unseen,
        Property::AbortedReads,
        Property::Skips,
        Property::NonMonotonicPolls,
        Property::NonMonotonicSends,
        Property::ExternalOrder,
        Property::Phantoms,
        Property::Resurrections,
        Property::DeposedLeaders,
        Property::ReplicaDivergence,
    ];

    /// The other properties.
    pub const OF_APPLICATIONS: [Property; 7] = [
        Property::TornTransactions,
        Property::MissedRecords,
        Property::CompactedValues,
        Property::InexactCopies,
        Property::ForgottenCommits,
        Property::BrokenConditions,
        Property::StaleGets,
    ];

    /// Returns the property's name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Property::InconsistentOffsets => "inconsistent offsets",
            Property::Duplicates => "duplicates",
            Property::LostWrites => "lost writes",
            Property::Unseen => "unseen",
            Property::AbortedReads => "aborted reads",
            Property::Skips => "skips",
            Property::NonMonotonicPolls => "non-monotonic polls",
            Property::NonMonotonicSends => "non-monotonic sends",
            Property::ExternalOrder => "external order",
            Property::Phantoms => "phantoms",
            Property::Resurrections => "resurrections",
            Property::DeposedLeaders => "deposed leaders",
            Property::ReplicaDivergence => "replica divergence",
            Property::TornTransactions => "torn transactions",
            Property::MissedRecords => "missed records",
            Property::CompactedValues => "compacted values",
            Property::InexactCopies => "inexact copies",
            Property::ForgottenCommits => "forgotten commits",
            Property::BrokenConditions => "broken conditions",
            Property::StaleGets => "stale gets",
        }
    }
}

impl fmt::Display for Property {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The smallest unit that a check observes. A poll becomes one event per record.
#[derive(Debug, Clone, Copy)]
enum Event {
    Invoked { partition: TopicPartition, value: Value, details: SendDetails },
    Acknowledged { partition: TopicPartition, value: Value, offset: Offset, epoch: Option<LeaderEpoch> },
    AcknowledgedWithoutOffset { value: Value },
    Refused { value: Value },
    Unknown { value: Value },
    Seek { partition: TopicPartition, offset: Offset },
    Read { partition: TopicPartition, phase: Phase, read: Read },
    Replica { partition: TopicPartition, broker: BrokerId, read: Read },
    Frame { partition: TopicPartition, broker: BrokerId, offset: Offset, epoch: LeaderEpoch, chain: Chain },
    ReplicaRead { partition: TopicPartition, broker: BrokerId, from: Offset, to: Offset },
    LogStart { partition: TopicPartition, offset: Offset },
    Application(ApplicationAction),
}

/// The index, time and process of an event.
#[derive(Debug, Clone, Copy)]
struct EventContext {
    index: u64,
    time: Duration,
    process: Process,
}

/// The checker of one property. State that several checks need is in the [`HistoryState`].
trait Check {
    /// Observes an event. `state` does not include the event yet.
    fn observe(
        &mut self,
        _context: &EventContext,
        _event: &Event,
        _state: &HistoryState,
        _found: &mut Findings,
    ) {
    }

    /// Reports the violations that can only be detected at the end of the history.
    fn check_at_end(&mut self, _account: &HistoryState, _found: &mut Findings) {}
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Findings {
    count: u64,
    examples: Vec<String>,
}

impl Findings {
    fn add(&mut self, describe: impl FnOnce() -> String) {
        self.count += 1;
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(describe());
        }
    }
}

/// Checks a history against every property.
pub struct Checker {
    state: HistoryState,
    checks: Vec<(Property, Box<dyn Check + Send>, Findings)>,
}

impl Default for Checker {
    fn default() -> Checker {
        let check = |property| -> Box<dyn Check + Send> {
            match property {
                Property::InconsistentOffsets => Box::new(inconsistent_offsets::InconsistentOffsets),
                Property::Duplicates => Box::new(duplicates::DuplicateCheck),
                Property::LostWrites => Box::new(lost_writes::LostWrites),
                Property::Unseen => Box::new(unseen::Unseen),
                Property::AbortedReads => Box::new(aborted_reads::AbortedReads),
                Property::Skips => Box::new(skips::SkipCheck),
                Property::NonMonotonicPolls => Box::new(non_monotonic_polls::NonMonotonicPolls),
                Property::NonMonotonicSends => Box::new(non_monotonic_sends::NonMonotonicSends),
                Property::ExternalOrder => Box::new(external_order::ExternalOrder),
                Property::Phantoms => Box::new(phantoms::PhantomCheck),
                Property::Resurrections => Box::new(resurrections::ResurrectionCheck::default()),
                Property::DeposedLeaders => Box::new(deposed_leaders::DeposedLeaders::default()),
                Property::ReplicaDivergence => Box::new(replica_divergence::ReplicaDivergence::default()),
                Property::TornTransactions => Box::new(torn_transactions::TornTransactions),
                Property::MissedRecords => Box::new(missed_records::MissedRecords),
                Property::CompactedValues => Box::new(compacted_values::CompactedValues),
                Property::InexactCopies => Box::new(inexact_copies::InexactCopies::default()),
                Property::ForgottenCommits => Box::new(forgotten_commits::ForgottenCommits::default()),
                Property::BrokenConditions => Box::new(broken_conditions::BrokenConditions::default()),
                Property::StaleGets => Box::new(stale_gets::StaleGets::default()),
            }
        };
        let properties = Property::OF_PLAIN_RECORDS.into_iter().chain(Property::OF_APPLICATIONS);
        let checks = properties.map(|property| (property, check(property), Findings::default()));
        Checker { state: HistoryState::default(), checks: checks.collect() }
    }
}

impl Checker {
    /// Observes the next operation of the history.
    pub fn observe(&mut self, operation: &Operation) {
        let context =
            EventContext { index: operation.index, time: operation.time, process: operation.process };
        match &operation.action {
            Action::Send { partition, value, offset, epoch, details } => {
                let (partition, value, epoch) = (*partition, *value, *epoch);
                let event = match (operation.kind, *offset) {
                    (Kind::Invoke, _) => Event::Invoked { partition, value, details: *details },
                    (Kind::Ok, Some(offset)) => Event::Acknowledged { partition, value, offset, epoch },
                    (Kind::Ok, None) => Event::AcknowledgedWithoutOffset { value },
                    (Kind::Fail, _) => Event::Refused { value },
                    (Kind::Info, _) => Event::Unknown { value },
                };
                self.observe_event(&context, &event);
            }
            Action::Seek { partition, offset } => {
                self.observe_event(&context, &Event::Seek { partition: *partition, offset: *offset });
            }
            Action::Poll { partition, phase, records } => {
                for read in records {
                    self.observe_event(
                        &context,
                        &Event::Read { partition: *partition, phase: *phase, read: *read },
                    );
                }
            }
            Action::Replica { partition, broker, records } => {
                for read in records {
                    let (partition, broker, read) = (*partition, *broker, *read);
                    self.observe_event(&context, &Event::Replica { partition, broker, read });
                }
            }
            Action::Frame { partition, broker, offset, epoch, chain } => {
                let (partition, broker, offset) = (*partition, *broker, *offset);
                let event = Event::Frame { partition, broker, offset, epoch: *epoch, chain: *chain };
                self.observe_event(&context, &event);
            }
            Action::ReplicaRead { partition, broker, from, to } => {
                let (partition, broker, from, to) = (*partition, *broker, *from, *to);
                self.observe_event(&context, &Event::ReplicaRead { partition, broker, from, to });
            }
            Action::LogStart { partition, offset } => {
                self.observe_event(&context, &Event::LogStart { partition: *partition, offset: *offset });
            }
            Action::Application(action) => self.observe_application(&context, *action),
            Action::Transfer(_) | Action::Note(_) => {}
        }
    }

    /// Returns the verdict on all observed operations.
    pub fn finish(mut self) -> CheckReport {
        for (_, check, found) in &mut self.checks {
            check.check_at_end(&self.state, found);
        }
        let tally = self.state.tally();
        CheckReport {
            sent: tally.sent,
            acknowledged: tally.acknowledged,
            refused: tally.refused,
            unknown: tally.unknown,
            read_back: tally.read_back,
            lag_max: tally.lag_max,
            findings: self.checks.into_iter().map(|(property, _, found)| (property, found)).collect(),
        }
    }

    /// Also reports the read or the refusal that the action implies, so that the checks of plain records apply to it.
    fn observe_application(&mut self, context: &EventContext, action: ApplicationAction) {
        self.observe_event(context, &Event::Application(action));
        match action {
            ApplicationAction::Delivered { partition, group, read } => {
                self.observe_single_read(&EventContext { process: group, ..*context }, partition, read);
            }
            ApplicationAction::Got { partition, read: Some(read) } => {
                self.observe_single_read(context, partition, read)
            }
            ApplicationAction::Conflict { value, .. } => {
                self.observe_event(context, &Event::Refused { value })
            }
            _ => {}
        }
    }

    /// Observes a read that need not follow the process's last one.
    fn observe_single_read(&mut self, context: &EventContext, partition: TopicPartition, read: Read) {
        self.observe_event(context, &Event::Seek { partition, offset: read.offset });
        self.observe_event(context, &Event::Read { partition, phase: Phase::Live, read });
    }

    fn observe_event(&mut self, context: &EventContext, event: &Event) {
        for (_, check, found) in &mut self.checks {
            check.observe(context, event, &self.state, found);
        }
        self.state.apply(context, event);
    }
}

impl fmt::Debug for Checker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checker").field("tally", &self.state.tally()).finish_non_exhaustive()
    }
}

/// Checks a whole history.
pub fn check<'a>(history: impl IntoIterator<Item = &'a Operation>) -> CheckReport {
    let mut checker = Checker::default();
    history.into_iter().for_each(|operation| checker.observe(operation));
    checker.finish()
}

/// Checks a whole history in its text form.
///
/// # Errors
/// The first line that is no operation.
pub fn check_text(history: &str) -> Result<CheckReport, InvalidOperation> {
    let mut checker = Checker::default();
    for line in history.lines() {
        checker.observe(&line.parse()?);
    }
    Ok(checker.finish())
}

/// The totals of a history and its violations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckReport {
    /// Values sent.
    pub sent: u64,
    /// Values acknowledged.
    pub acknowledged: u64,
    /// Values whose write definitely failed.
    pub refused: u64,
    /// Values whose outcome is unknown.
    pub unknown: u64,
    /// Distinct acknowledged values that were read.
    pub read_back: u64,
    /// The longest time from an acknowledgement to the first read of its value, during the load.
    pub lag_max: Duration,
    findings: Vec<(Property, Findings)>,
}

impl CheckReport {
    /// Returns whether every property holds.
    pub fn is_clean(&self) -> bool {
        self.findings.iter().all(|(_, found)| found.count == 0)
    }

    /// Returns how often a property was violated.
    pub fn count(&self, property: Property) -> u64 {
        self.findings.iter().find(|(found, _)| *found == property).map_or(0, |(_, found)| found.count)
    }

    /// Returns the first violations of a property, one sentence each.
    pub fn examples(&self, property: Property) -> &[String] {
        let found = self.findings.iter().find(|(found, _)| *found == property);
        found.map_or(&[], |(_, found)| &found.examples)
    }

    /// Returns the properties that were violated.
    pub fn violated_properties(&self) -> Vec<Property> {
        self.findings.iter().filter(|(_, found)| found.count > 0).map(|(property, _)| *property).collect()
    }

    /// Returns the number of acknowledged or read records that are missing.
    pub fn lost_count(&self) -> u64 {
        self.count(Property::LostWrites) + self.count(Property::Unseen)
    }

    /// Returns the number of duplicate records.
    pub fn duplicated_count(&self) -> u64 {
        self.count(Property::Duplicates)
    }

    /// Returns the number of records that were written or read out of order.
    pub fn reordered_count(&self) -> u64 {
        [Property::Skips, Property::NonMonotonicPolls, Property::NonMonotonicSends, Property::ExternalOrder]
            .map(|property| self.count(property))
            .iter()
            .sum()
    }
}

/// Writes the totals, then one line per example of a violation.
impl fmt::Display for CheckReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CheckReport { sent, acknowledged, refused, unknown, read_back, .. } = self;
        write!(
            f,
            "{sent} sent, {acknowledged} acknowledged, {refused} refused, {unknown} unknown, {read_back} read back"
        )?;
        for (property, found) in self.findings.iter().filter(|(_, found)| found.count > 0) {
            write!(f, "\n{property}: {}", found.count)?;
            found.examples.iter().try_for_each(|example| write!(f, "\n  {example}"))?;
        }
        Ok(())
    }
}
