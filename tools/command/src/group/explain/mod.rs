//! Diagnoses why a group is stuck or slow by comparing two snapshots of it. Does no I/O.

mod losses;
mod share;
mod subscriptions;
mod transactions;

use std::collections::HashMap;
use std::time::Duration;

use super::outstanding::OutstandingLetters;
use super::running::{describe_pause, describe_wait};
use crate::advice;
use crate::output::{advise, counted, one_line, shell_option, thousands};
use crate::time;
use quire_client::{
    ErrorCode, GroupDescription, GroupMember, GroupPause, GroupProgress, GroupReport, GroupState,
    MemberPartition, PendingGroupChange, PendingOffset, ProgressLog, RemovedMember, RewoundOffset,
    ShareGroupReport, ShareProgress, Timestamp,
};
use quire_protocol::CollectBTree;
use quire_protocol::{command, sent_letters};

pub use losses::describe_loss;
pub use share::{share_problem, share_settings};
pub(super) use transactions::position;
pub use transactions::{BlockingTransaction, TRANSACTION_AGE_MIN, TransactionOwner, waits_for_transaction};
use transactions::{check_transactions, is_group_blocked};

/// A member that is alive sends a heartbeat within this time.
const HEARTBEAT_AGE_MAX: Duration = Duration::from_secs(8);
/// A lagging partition is reported if its member has not committed for this long.
pub(super) const COMMIT_AGE_MAX: Duration = Duration::from_secs(10);
/// Retention is reported if it will reach the group's position within this time.
pub const RETENTION_WARNING_TIME: Duration = Duration::from_secs(24 * 60 * 60);
/// How long a removed member or a rewound offset is reported.
const RECENT_EVENT_WINDOW: Duration = Duration::from_secs(60 * 60);
const LISTED_PARTITIONS_MAX: usize = 4;

/// How serious a finding is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Records were lost, or no records are processed.
    Stuck,
    /// Records are processed too slowly, or will not be soon.
    Slow,
    /// Records have failed, and wait for an operator.
    Failed,
    /// Informational.
    Note,
}

impl Severity {
    /// The name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Stuck => "stuck",
            Severity::Slow => "slow",
            Severity::Failed => "failed",
            Severity::Note => "note",
        }
    }
}

/// A diagnosed problem and its remedy.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// How serious the problem is.
    pub weight: Severity,
    /// The problem.
    pub what: String,
    /// The suggested remedy.
    pub todo: String,
}

/// A snapshot of a group.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Snapshot {
    pub group: GroupDescription,
    /// Partitions that no member can read.
    pub unassigned: Vec<MemberPartition>,
    /// How long offsets are kept once the group is empty; `None` means as long as their topics.
    pub offsets_retention: Option<Duration>,
    /// Recently removed members.
    pub removed: Vec<RemovedMember>,
    /// Committed offsets that members recently moved back.
    pub rewound: Vec<RewoundOffset>,
    /// The protocol and pattern of each member, by member id.
    pub member_details: std::collections::BTreeMap<String, quire_client::MemberDetails>,
    /// The partitions for which open transactions hold offsets of the group.
    pub pending: Vec<PendingOffset>,
    /// `None` unless the group is a share group.
    pub share: Option<ShareGroupReport>,
    /// Why a share group's dead-letter topic takes no letters, once [`check`](super::dead_letters::check) has looked.
    pub dead_letter_problem: Option<Finding>,
    /// The group's outstanding dead letters, once [`check`](super::outstanding::check) has found some.
    pub outstanding_letters: Vec<OutstandingLetters>,
    /// Whether retries wait that the lag lacks, once [`check`](super::outstanding::check) has looked.
    pub has_unstarted_retries: bool,
    /// The losses that have not been dismissed.
    pub losses: Vec<quire_client::GroupLoss>,
    /// See [`GroupReport::unknown_starts`].
    pub unknown_starts: std::collections::BTreeMap<quire_client::TopicPartition, quire_client::Offset>,
    /// Set while the group is paused.
    pub pause: Option<GroupPause>,
    /// Set until the members have followed a pause or a live reset.
    pub pending_change: Option<PendingGroupChange>,
    /// Whether the group has no members and reads only read-only mirrors, so that its consumers run at their source.
    pub is_mirrored: bool,
    /// The open transactions that hold the group up, once [`add_transactions`](super::blocking::add_transactions) has looked for them.
    pub transactions: Vec<BlockingTransaction>,
    /// The progress of the group's partitions, except those of `left`.
    pub progress: Vec<GroupProgress>,
    /// The progress in the topics to which the group's members no longer subscribe. It is not part of the group's lag.
    pub left: Vec<GroupProgress>,
    /// When the snapshot was taken.
    pub at: Timestamp,
}

impl Snapshot {
    /// Combines a coordinator's report, which was received `at` this time, with the progress of its group.
    pub fn new(report: GroupReport, mut progress: Vec<GroupProgress>, at: Timestamp) -> Snapshot {
        if let Some(share) = &report.share {
            progress.iter_mut().for_each(|progress| share.subtract_finished(progress));
        }
        let left = progress.extract_if(.., |it| subscriptions::is_left(&report.description, it)).collect();

        Snapshot {
            left,
            is_mirrored: false,
            dead_letter_problem: None,
            outstanding_letters: Vec::new(),
            has_unstarted_retries: false,
            group: report.description,
            unassigned: report.unassigned,
            offsets_retention: report.offsets_retention,
            removed: report.removed,
            rewound: report.rewound,
            member_details: report.member_details,
            pending: report.pending,
            share: report.share,
            losses: report.losses,
            unknown_starts: report.unknown_starts,
            pause: report.pause,
            pending_change: report.pending_change,
            transactions: Vec::new(),
            progress,
            at,
        }
    }

    /// Returns the progress in all partitions, with those of the topics that the group has left at the end.
    pub fn all_partitions(&self) -> impl Iterator<Item = &GroupProgress> {
        self.progress.iter().chain(&self.left)
    }

    /// Returns a share group's records in flight in one partition.
    pub fn in_flight(&self, progress: &GroupProgress) -> Option<&ShareProgress> {
        self.share.as_ref()?.partitions.get(&progress.id)
    }

    /// Returns a member's protocol: `native`, `consumer`, `classic` or `share`.
    pub fn protocol_of(&self, member: &GroupMember) -> &str {
        self.member_details.get(&member.id).map_or(&self.group.protocol, |details| &details.protocol)
    }

    /// Returns the pattern that a member subscribes to, if any.
    pub fn pattern_of(&self, member: &GroupMember) -> Option<&str> {
        self.member_details.get(&member.id)?.pattern.as_deref()
    }
}

/// Returns all findings, worst first. `earlier` is a previous snapshot, used to measure rates.
pub fn explain(earlier: &Snapshot, now: &Snapshot) -> Vec<Finding> {
    if let Some(topic) = sent_letters::topic_of(group_name(now)) {
        return explain_sent_letters(now, topic);
    }
    let mut findings = Vec::from_iter(now.outstanding_letters.iter().map(OutstandingLetters::finding));
    check_lost_records(now, &mut findings);
    check_beyond_end(now, &mut findings);
    check_rewound(now, &mut findings);
    check_transactions(now, &mut findings);
    check_hold(now, &mut findings);
    if now.pause.is_none() && now.pending_change.is_none() {
        share::check_partitions(now, &mut findings);
        check_empty_group(now, &mut findings);
        check_removed_members(now, &mut findings);
        check_unassigned(now, &mut findings);
        subscriptions::check_unowned(now, &mut findings);
        subscriptions::check_left_topics(now, &mut findings);
        subscriptions::check_unread_retries(now, &mut findings);
        check_members(now, &mut findings);
        check_deleted_partitions(now, &mut findings);
        check_partitions(now, &mut findings);
        check_lag_growth(earlier, now, &mut findings);
        losses::check_unknown_starts(now, &mut findings);
    }
    check_retention(now, &mut findings);
    findings.sort_by_key(|finding| finding.weight);
    findings
}

/// Returns those findings of [`explain`] which say that the group has lost records, or that retention will soon delete some.
pub fn retention_findings(now: &Snapshot) -> Vec<Finding> {
    let mut findings = Vec::new();
    check_lost_records(now, &mut findings);
    check_retention(now, &mut findings);
    findings
}

/// Explains the group that stores which dead letters are finished. It has no consumers, so its lag is not a stall.
fn explain_sent_letters(now: &Snapshot, topic: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    check_hold(now, &mut findings);
    add_finding(
        &mut findings,
        Severity::Note,
        format!(
            "the group stores which dead letters of {} are finished, and needs no consumers",
            one_line(topic)
        ),
        format!("see the outstanding letters: {}", advice!("group retry GROUP --dry-run")),
    );
    findings
}

fn add_finding(findings: &mut Vec<Finding>, weight: Severity, what: String, todo: impl Into<String>) {
    findings.push(Finding { weight, what, todo: todo.into() });
}

fn group_name(group: &Snapshot) -> &str {
    &group.group.summary.name
}

/// A running group would repeat its records each time that the command is run, so it gets a dry run.
fn rewind_command(now: &Snapshot, selection: &str) -> String {
    let manner = if now.group.members.is_empty() { "" } else { " --live --dry-run" };
    advise(command!("group reset {}", group_name(now)).flags(&format!("{selection} --to beginning{manner}")))
}

/// Returns a member's instance id, or else its shortened member id.
pub fn member_name(member: &GroupMember) -> String {
    one_line(&member.instance_id.clone().unwrap_or_else(|| short_member_id(&member.id)))
}

/// Shortens a member id. A classic id is a shared client name plus 32 random digits; only digits are used.
pub fn short_member_id(id: &str) -> String {
    let drawn = id.rsplit_once('-').map(|(_, drawn)| drawn).filter(|drawn| drawn.len() == 32);
    drawn.unwrap_or(id).chars().take(8).collect()
}

pub(super) fn member_label(member: &GroupMember) -> String {
    format!("{} ({} at {})", member_name(member), one_line(&member.client_name), member.host)
}

/// Formats `partition 3 of orders`, `partitions 1, 2, 3, 4 and 12 more of orders`, or `partitions orders/1, refunds/0`.
pub(super) fn format_partitions(partitions: &[(&str, u32)]) -> String {
    let topics = partitions.iter().map(|(topic, _)| *topic).collect_set();
    let one = |(topic, partition): &(&str, u32)| match topics.len() {
        1 => partition.to_string(),
        _ => format!("{topic}/{partition}"),
    };
    let mut text = match partitions.len() {
        1 => "partition ".to_owned(),
        _ => "partitions ".to_owned(),
    };
    text.push_str(&partitions.iter().take(LISTED_PARTITIONS_MAX).map(one).collect::<Vec<_>>().join(", "));
    if partitions.len() > LISTED_PARTITIONS_MAX {
        text.push_str(&format!(" and {} more", partitions.len() - LISTED_PARTITIONS_MAX));
    }
    if let (Some(topic), 1) = (topics.first(), topics.len()) {
        text.push_str(&format!(" of {topic}"));
    }
    text
}

fn format_assignment(partitions: &[MemberPartition]) -> String {
    let named: Vec<_> =
        partitions.iter().map(|partition| (partition.topic.as_str(), partition.id.partition.0)).collect();
    format_partitions(&named)
}

fn check_lost_records(now: &Snapshot, findings: &mut Vec<Finding>) {
    losses::check_losses(now, findings);
    for progress in &now.progress {
        let Ok(log) = &progress.log else { continue };
        if log.lost > 0 && !losses::is_stored_loss(now, progress) {
            let (topic, partition) = (&progress.topic, progress.id.partition);
            add_finding(
                findings,
                Severity::Stuck,
                format!(
                    "partition {partition} of {topic}: retention or a trim removed {} before the group had processed them",
                    counted(log.lost, "record")
                ),
                format!(
                    "they are gone; give the group more time: {}",
                    advice!("topic alter {} --config retention.ms=…", topic)
                ),
            );
        }
    }
}

/// Whether the committed offset lies beyond the end of the log.
pub fn is_beyond_end(progress: &GroupProgress) -> bool {
    progress.log.as_ref().is_ok_and(|log| progress.committed.is_some_and(|committed| committed > log.end))
}

fn check_beyond_end(now: &Snapshot, findings: &mut Vec<Finding>) {
    for progress in now.progress.iter().filter(|progress| is_beyond_end(progress)) {
        let (Some(committed), Ok(log)) = (progress.committed, &progress.log) else { continue };
        let (topic, partition) = (&progress.topic, progress.id.partition);
        add_finding(
            findings,
            Severity::Stuck,
            format!(
                "partition {partition} of {topic}: the committed offset {} is beyond the end of the log, {}; it was copied from \
                 another cluster, or the log lost records",
                thousands(committed.0),
                thousands(log.end.0)
            ),
            format!(
                "before the log grows past it, {}choose the position: {}",
                if now.share.is_some() { "" } else { "start a consumer, which goes back, or " },
                rewind_command(now, &format!("{} --partition {partition}", shell_option("--topic", topic)))
            ),
        );
    }
}

fn check_rewound(now: &Snapshot, findings: &mut Vec<Finding>) {
    for RewoundOffset { topic, partition, from, to, ago } in
        now.rewound.iter().filter(|it| it.ago < RECENT_EVENT_WINDOW)
    {
        add_finding(
            findings,
            Severity::Note,
            format!(
                "partition {partition} of {topic}: a member moved the committed offset back from {} to {}, {} ago",
                thousands(from.0),
                thousands(to.0),
                time::format_elapsed(*ago)
            ),
            "members do so when the log lacks the offset, as after a migration or a truncation: records may be processed twice",
        );
    }
}

fn total_lag(now: &Snapshot) -> u64 {
    now.progress.iter().filter_map(|progress| progress.log.as_ref().ok()).map(|log| log.lag).sum()
}

/// Reports a pause or a live reset. Members without partitions and a growing lag are expected then.
fn check_hold(now: &Snapshot, findings: &mut Vec<Finding>) {
    let resume = advice!("group resume {}", group_name(now));
    if let Some(pause) = &now.pause {
        let what = format!(
            "the group has been {}, and has {}",
            describe_pause(pause),
            counted(total_lag(now), "waiting record")
        );
        add_finding(findings, Severity::Note, what, format!("to let it continue: {resume}"));
    }
    if let Some(change) = &now.pending_change {
        let (what, todo) = match (&now.pause, change.is_revoking) {
            (None, true) => ("a reset", format!("wait, or cancel the reset: {resume}")),
            (Some(_), _) => ("a change of the paused group", "wait".to_owned()),
            (None, false) => ("the end of a pause or a reset", "wait".to_owned()),
        };
        let wait = describe_wait(&now.group, change, !now.pending.is_empty());
        let weight = if now.group.since >= Some(COMMIT_AGE_MAX) { Severity::Slow } else { Severity::Note };
        add_finding(findings, weight, format!("{what} is under way: {wait}"), todo);
    }
}

fn check_empty_group(now: &Snapshot, findings: &mut Vec<Finding>) {
    if now.group.summary.state != GroupState::Empty {
        return;
    }
    let since =
        now.group.since.map(|since| format!(" for {}", time::format_elapsed(since))).unwrap_or_default();
    let is_known = now.progress.iter().all(|progress| progress.log.is_ok() && !is_beyond_end(progress));
    let start = || match now.share {
        Some(_) => "start its share consumers".to_owned(),
        None => "start its consumers; if they keep stopping, see their logs".to_owned(),
    };
    let (weight, waiting, todo) = match total_lag(now) {
        _ if now.is_mirrored => (
            Severity::Note,
            "its topics are mirrors".to_owned(),
            format!("start its consumers here after the promotion: {}", advice!("mirror status")),
        ),
        lag if is_known && (lag > 0 || now.progress.is_empty()) && is_group_blocked(now) => (
            Severity::Note,
            "a new member would wait for an open transaction".to_owned(),
            format!("when the transaction has ended, {}", start()),
        ),
        0 if now.has_unstarted_retries => {
            (Severity::Stuck, "no member processes its retries".to_owned(), start())
        }
        _ if now.progress.is_empty() => (Severity::Stuck, "it has committed nothing".to_owned(), start()),
        0 if is_known
            && (share::has_passed_records(now) || !now.outstanding_letters.is_empty() || has_lost(now)) =>
        {
            (Severity::Note, "no record waits for it".to_owned(), idle_advice(now))
        }
        0 if is_known => (Severity::Note, "it has processed all records".to_owned(), idle_advice(now)),
        0 => (Severity::Stuck, "it is not known whether records wait".to_owned(), start()),
        lag if lag == share::failed_letters(now) => (
            Severity::Note,
            "only dead letters are waiting".to_owned(),
            "repair the dead-letter topic".to_owned(),
        ),
        lag => {
            let waiting = counted(lag, "waiting record");
            (Severity::Stuck, format!("no member processes its {waiting}"), start())
        }
    };
    add_finding(findings, weight, format!("the group has had no members{since}: {waiting}"), todo);
}

fn has_lost(now: &Snapshot) -> bool {
    !now.losses.is_empty()
        || now.progress.iter().any(|progress| progress.log.as_ref().is_ok_and(|log| log.lost > 0))
}

fn idle_advice(now: &Snapshot) -> String {
    let next = "nothing to do: a consumer that joins continues with the next record";
    match (now.offsets_retention, now.group.since) {
        (Some(kept), Some(since)) => {
            let left = time::format_elapsed(kept.saturating_sub(since));
            format!("{next}, unless none joins within {left}: then the group's offsets are deleted")
        }
        _ => next.to_owned(),
    }
}

/// Reports recently removed members that have not rejoined.
fn check_removed_members(now: &Snapshot, findings: &mut Vec<Finding>) {
    let is_back = |gone: &&RemovedMember| now.group.members.iter().any(|member| member.id == gone.id);
    for gone in now.removed.iter().filter(|gone| gone.ago < RECENT_EVENT_WINDOW && !is_back(gone)) {
        let why = match gone.kept_partitions {
            true => "it did not give up partitions in time",
            false => "its heartbeats stopped",
        };
        let (id, ago) = (short_member_id(&gone.id), time::format_elapsed(gone.ago));
        let todo = match now.group.members.is_empty() {
            true => "if it should still run, see its log, and start it again",
            false => {
                "the other members have its partitions; if it should still run, see its log, and start it again"
            }
        };
        add_finding(findings, Severity::Note, format!("member {id} was removed {ago} ago: {why}"), todo);
    }
}

fn check_unassigned(now: &Snapshot, findings: &mut Vec<Finding>) {
    let (partitions, members) = (&now.unassigned, now.group.members.len() as u64);
    if partitions.is_empty() {
        return;
    }
    add_finding(
        findings,
        Severity::Stuck,
        format!(
            "{}: not assigned to a member, because the group's {} can read no more partitions of one broker",
            format_assignment(partitions),
            counted(members, "member")
        ),
        "start more members: these partitions are assigned to them at once",
    );
}

fn check_members(now: &Snapshot, findings: &mut Vec<Finding>) {
    let members = &now.group.members;
    for member in members {
        match now.share {
            Some(_) => share::check_member(member, findings),
            None => check_member(now, member, findings),
        }
    }
    if let Some(finding) = check_missing_assignment(now) {
        return findings.push(finding);
    }
    if now.group.summary.state == GroupState::Reconciling && now.share.is_none() {
        let since = now.group.since.map(|since| format!(" for {}", time::format_elapsed(since)));
        add_finding(
            findings,
            Severity::Note,
            format!(
                "partitions have been changing hands{} (generation {})",
                since.unwrap_or_default(),
                now.group.summary.generation
            ),
            "wait: only partitions that change hands are not processed meanwhile",
        );
    }
    let idle: Vec<_> =
        members.iter().filter(|member| member.target.is_empty() && member.assigned.is_empty()).collect();
    if !idle.is_empty() && idle.len() < members.len() {
        let names: Vec<_> =
            idle.iter().take(LISTED_PARTITIONS_MAX).map(|member| member_name(member)).collect();
        add_finding(
            findings,
            Severity::Note,
            format!(
                "{} of {} have no partition ({})",
                thousands(idle.len() as u64),
                counted(members.len() as u64, "member"),
                names.join(", ")
            ),
            match now.share {
                Some(_) => format!("check that their topics exist: {}", advice!("topic list")),
                None => "there are more members than partitions: stop some, or add partitions".to_owned(),
            },
        );
    }
    // If the topics exist and have records, their partitions have a finding of their own.
    if !members.is_empty() && idle.len() == members.len() && total_lag(now) == 0 {
        let topics = now.group.summary.topics.join(", ");
        add_finding(
            findings,
            Severity::Stuck,
            format!("no member has a partition; they subscribe to {topics}"),
            format!("check that the topics exist: {}", advice!("topic list")),
        );
    }
}

/// Explains why a classic group has no meaningful assignment, if that is so.
fn check_missing_assignment(now: &Snapshot) -> Option<Finding> {
    let group = Some(&now.group).filter(|group| group.protocol == "classic")?;
    let since = group.since.unwrap_or_default();
    match group.summary.state {
GroupState::Reconciling => Some(Finding {
weight: if since >= COMMIT_AGE_MAX { Severity::Slow } else { Severity::Note },
what: format!("the group has been rebalancing for {}: all members must join again", time::format_elapsed(since)),
todo: "a member joins at its next poll, or is removed after its max.poll.interval.ms: check which one is busy".into(), }),
GroupState::Stable if group.summary.topics.is_empty() => Some(Finding {
weight: Severity::Note,
what: "its members are not consumers, or subscribe to no topic".into(),
todo: "nothing to do if they share other work, as Kafka Connect's workers do".into(), }),
_ => None, }
}

fn check_member(now: &Snapshot, member: &GroupMember, findings: &mut Vec<Finding>) {
    if member.is_away {
        let left = member.session_timeout.saturating_sub(member.silent_for.unwrap_or_default());
        add_finding(
            findings,
            Severity::Slow,
            format!("static member {} left for a while and keeps its partitions", member_label(member)),
            format!("start it again, or wait {}: then others take over", time::format_elapsed(left)),
        );
        return;
    }
    if let Some(silent) = member.silent_for.filter(|silent| *silent >= HEARTBEAT_AGE_MAX) {
        let left = time::format_elapsed(member.session_timeout.saturating_sub(silent));
        let unread = match member.assigned.as_slice() {
            [] => String::new(),
            assigned => format!(", and no member reads its {}", format_assignment(assigned)),
        };
        let has_others =
            now.group.members.iter().any(|other| other.id != member.id && !is_heartbeat_overdue(other));
        let next = match has_others {
            true => "the other members get its partitions",
            false => "its partitions wait for a new one",
        };
        add_finding(
            findings,
            Severity::Stuck,
            format!(
                "member {} has sent no heartbeat for {}{unread}",
                member_label(member),
                time::format_elapsed(silent)
            ),
            format!("check whether it still runs; in {left} the group removes it, and {next}"),
        );
    }
    if !member.revoking.is_empty() {
        let since = member.revoking_for.unwrap_or_default();
        let left = member.rebalance_timeout.saturating_sub(since);
        add_finding(
            findings,
            if since >= COMMIT_AGE_MAX { Severity::Stuck } else { Severity::Note },
            format!(
                "member {} was asked {} ago to give up {}, and has not",
                member_label(member),
                time::format_elapsed(since),
                format_assignment(&member.revoking)
            ),
            format!(
                "it does so when it requests its next record: check what it is busy with; the group removes it in {}",
                time::format_elapsed(left)
            ),
        );
    }
    if let Some((_, owner)) = member.awaited.first() {
        let partitions: Vec<_> = member.awaited.iter().map(|(partition, _)| partition.clone()).collect();
        let owner: String = owner.chars().take(8).collect();
        add_finding(
            findings,
            Severity::Note,
            format!(
                "member {} waits for {}, which {owner} still has",
                member_label(member),
                format_assignment(&partitions)
            ),
            "see the entry of that member",
        );
    }
}

fn is_deleted(progress: &GroupProgress) -> bool {
    let code = progress.log.as_ref().err().and_then(quire_client::Error::code);
    matches!(code, Some(ErrorCode::UnknownTopic | ErrorCode::UnknownPartition))
}

/// The finding names no topic, because the coordinator reports a deleted one without its name.
fn check_deleted_partitions(now: &Snapshot, findings: &mut Vec<Finding>) {
    let count = now.progress.iter().filter(|progress| is_deleted(progress)).count() as u64;
    if count == 0 {
        return;
    }
    let partitions = counted(count, "partition");
    add_finding(
        findings,
        Severity::Stuck,
        format!("the group has {partitions} of a topic that was deleted, or that you may not see"),
        format!("restart a member that keeps a deleted topic; see: {}", advice!("topic list --deleted")),
    );
}

fn check_partitions(now: &Snapshot, findings: &mut Vec<Finding>) {
    for progress in now.progress.iter().filter(|progress| !is_deleted(progress)) {
        if let Err(error) = &progress.log {
            add_finding(
                findings,
                Severity::Stuck,
                format!("partition {} of {}: {error}", progress.id.partition, progress.topic),
                format!("{}; {}", advice!("topic describe {}", progress.topic), advice!("cluster status")),
            );
        }
    }
    // Report one finding per member.
    for (index, member) in now.group.members.iter().enumerate() {
        let stale = |progress: &&GroupProgress| progress.member == Some(index) && is_stalled(now, progress);
        let stale: Vec<_> = now.progress.iter().filter(stale).collect();
        if stale.is_empty() {
            continue;
        }
        let records: u64 =
            stale.iter().filter_map(|progress| progress.log.as_ref().ok()).map(|log| log.lag).sum();
        let named: Vec<_> =
            stale.iter().map(|progress| (progress.topic.as_str(), progress.id.partition.0)).collect();
        let committed = stale.iter().filter(|progress| progress.committed_at.is_some());
        let since = match committed.map(|progress| time_since_commit(progress, now)).min() {
            Some(since) if stale.iter().all(|progress| progress.committed_at.is_some()) => {
                format!("has committed nothing for {}", time::format_elapsed(since))
            }
            _ => "has not committed anything yet".to_owned(),
        };
        add_finding(
            findings,
            Severity::Slow,
            format!(
                "{}: member {} {since}, and {} wait",
                format_partitions(&named),
                member_label(member),
                counted(records, "record")
            ),
            match is_heartbeat_overdue(member) {
                true => "see the entry of that member",
                false => {
                    "check whether it is stuck on a record, has paused a partition, or lacks a manual commit"
                }
            },
        );
    }
}

/// Whether records wait in a partition, and the group has not committed there lately.
pub(super) fn is_stalled(now: &Snapshot, progress: &GroupProgress) -> bool {
    // Ignore lag from records too new to have been committed.
    let waits = |log: &ProgressLog| log.behind.is_none_or(|behind| behind >= COMMIT_AGE_MAX);
    let has_lag = progress.log.as_ref().is_ok_and(|log| log.lag > 0 && waits(log));
    has_lag
        && !losses::may_have_started_at_end(now, progress)
        && !waits_for_transaction(now, progress)
        && time_since_commit(progress, now) >= COMMIT_AGE_MAX
}

/// Whether a member has left for a while, or has stopped sending heartbeats.
pub fn is_heartbeat_overdue(member: &GroupMember) -> bool {
    member.is_away || member.silent_for.is_some_and(|silent| silent >= HEARTBEAT_AGE_MAX)
}

pub(super) fn time_since_commit(progress: &GroupProgress, now: &Snapshot) -> Duration {
    match progress.committed_at {
        Some(at) => Duration::from_millis(now.at.0.saturating_sub(at.0).max(0) as u64),
        None => Duration::MAX,
    }
}

/// Compares the produce rate with the commit rate between the two snapshots.
fn check_lag_growth(earlier: &Snapshot, now: &Snapshot, findings: &mut Vec<Finding>) {
    let seconds = now.at.0.saturating_sub(earlier.at.0).max(1) as f64 / 1000.0;
    let (mut came, mut done, mut behind) = (0, 0, Vec::new());
    let finished =
        |group: &Snapshot, progress: &GroupProgress| group.in_flight(progress).map_or(0, |it| it.finished);
    let by_id: HashMap<_, _> = earlier.progress.iter().map(|progress| (progress.id, progress)).collect();
    for progress in &now.progress {
        let (Some(before), Ok(log)) = (by_id.get(&progress.id), &progress.log) else { continue };
        let (Ok(log_before), Some(from), Some(to)) = (&before.log, before.committed, progress.committed)
        else {
            continue;
        };
        let produced = log.end.since(log_before.end);
        let processed = (to.since(from) + finished(now, progress)).saturating_sub(finished(earlier, before));
        if produced > processed && log.lag > produced && processed > 0 {
            came += produced;
            done += processed;
            behind.push((progress.topic.as_str(), progress.id.partition.0));
        }
    }
    if behind.is_empty() || now.group.members.is_empty() {
        return;
    }
    let rate = |count: u64| thousands((count as f64 / seconds).round() as u64);
    add_finding(
        findings,
        Severity::Slow,
        format!(
            "{}: {} records/s come in and {}/s are processed: the group falls behind",
            format_partitions(&behind),
            rate(came),
            rate(done)
        ),
        match now.share {
            Some(_) => "add members, or make processing faster",
            None => "add members (at most one a partition helps), or make processing faster",
        },
    );
}

fn check_retention(now: &Snapshot, findings: &mut Vec<Finding>) {
    let soon = now.progress.iter().filter_map(|progress| {
        let left = progress.log.as_ref().ok().filter(|log| log.lost == 0)?.retention_in?;
        (left < RETENTION_WARNING_TIME).then_some((left, progress))
    });
    let Some((left, progress)) = soon.min_by_key(|(left, _)| *left) else { return };
    add_finding(
        findings,
        Severity::Slow,
        format!(
            "partition {} of {}: in {} retention removes records that the group has not processed",
            progress.id.partition,
            progress.topic,
            time::format_elapsed(left)
        ),
        format!(
            "process faster, or keep them longer: {}",
            advice!("topic alter {} --config retention.ms=…", progress.topic)
        ),
    );
}

#[cfg(test)]
mod tests;
