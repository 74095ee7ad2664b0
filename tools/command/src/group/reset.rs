//! Plans and commits a reset of a group's offsets.

use std::collections::{BTreeMap, BTreeSet};

use quire_client::{
    Client, ErrorCode, GroupDescription, GroupReport, IsolationLevel, LastReset, Offset, PartitionIndex,
    PartitionOffset, Position, ShareGroupReport, Timestamp, TopicPartition,
};
use quire_protocol::CollectBTree;
use quire_protocol::{command, retry, sent_letters};

use super::{away, deleted_start, group_failure, group_failure_with_nearest, running, snapshot, warnings};
use crate::advice;
use crate::connect;
use crate::failure::Failure;
use crate::interface::{Interface, LIVE_LABEL};
use crate::needs::{self, Records, Removal};
use crate::offset_list::OffsetList;
use crate::output::{self, counted, thousands};
use crate::position::reject_time_as_offset;
use crate::time;

/// A new reset warns that it replaces an earlier one up to this age (ms).
const RECENT_RESET_MS: i64 = 24 * 3600 * 1000;

/// The position that a reset moves a group to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target {
    /// The same position in each partition.
    To(Position),
    /// This many records after each committed offset, or before it if negative.
    Shift(i64),
    /// The offsets of [`Request::to_offsets`].
    Listed,
    /// The offsets from before the last reset.
    Undo,
}

/// A reset as the user requested it.
#[derive(Debug, Clone)]
pub struct Request {
    group: String,
    target: Target,
    topics: Vec<String>,
    partitions: Vec<u32>,
    offsets: OffsetList,
    is_live: bool,
    is_forward_only: bool,
    interface: Interface,
}

impl Request {
    /// Moves all partitions of the topics that the group has committed, except its retry topic.
    pub fn new(group: &str, target: Target) -> Request {
        Request {
            group: group.to_owned(),
            target,
            topics: Vec::new(),
            partitions: Vec::new(),
            offsets: OffsetList::default(),
            is_live: false,
            is_forward_only: false,
            interface: Interface::CommandLine,
        }
    }

    /// Moves the listed partitions of one topic, each to its offset.
    pub fn to_offsets(group: &str, offsets: OffsetList) -> Request {
        Request { offsets, ..Request::new(group, Target::Listed) }
    }

    /// Returns where the group moves to.
    pub fn target(&self) -> Target {
        self.target
    }

    /// Limits the reset to these topics and partitions. An empty list sets no limit.
    #[must_use]
    pub fn only(self, topics: Vec<String>, partitions: Vec<u32>) -> Request {
        Request { topics, partitions, ..self }
    }

    /// Allows the group to have members.
    #[must_use]
    pub fn live(self, is_live: bool) -> Request {
        Request { is_live, ..self }
    }

    /// Leaves out the partitions that have reached their new offsets, so that the reset can be repeated.
    #[must_use]
    pub fn forward_only(self, is_forward_only: bool) -> Request {
        Request { is_forward_only, ..self }
    }

    /// Sets the interface whose flags or fields the advice names.
    #[must_use]
    pub fn made_in(self, interface: Interface) -> Request {
        Request { interface, ..self }
    }

    fn live_advice(&self) -> String {
        match self.interface {
            Interface::CommandLine => "or move it while it runs: add --live".to_owned(),
            Interface::Console => format!("or tick “{LIVE_LABEL}”"),
        }
    }

    fn topic_option(&self) -> &'static str {
        match self.interface {
            Interface::CommandLine => "--topic TOPIC",
            Interface::Console => "fill in “Topic”",
        }
    }

    fn has_selection(&self) -> bool {
        !self.topics.is_empty() || !self.partitions.is_empty()
    }
}

impl Target {
    /// Whether a reset with these old and new offsets only skips records. It must then not rewind a group that advances meanwhile.
    pub fn is_skip(self, mut moves: impl Iterator<Item = (Option<Offset>, Offset)>) -> bool {
        matches!(self, Target::Shift(1..) | Target::To(Position::End))
            && moves.all(|(from, to)| from <= Some(to))
    }
}

/// The result of a dry run.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Plan {
    /// One change for each partition, ordered by topic.
    pub changes: Vec<OffsetChange>,
    /// The partitions that lose their offsets, because they had none before the reset that is undone.
    pub forget: BTreeMap<TopicPartition, ForgottenOffset>,
    /// Sentences about partitions that the plan leaves out, open transactions, and a share group's records in flight.
    pub notes: Vec<String>,
    /// Whether a note warns that the group skips records, or that members may fail. The reset then needs consent.
    pub has_side_effects: bool,
    /// Whether the reset creates the group.
    pub is_new_group: bool,
    /// Whether the group exists as a share group.
    pub is_share_group: bool,
    /// Whether the group is paused.
    pub is_paused: bool,
    /// Whether this undo moves nothing, and cancels a reset whose offsets are not written yet.
    pub cancels_reset: bool,
    /// Whether this undo takes back only a part of the last reset, and is therefore final.
    pub is_partial_undo: bool,
    /// The time of the group's last reset that moved an offset.
    pub last_reset_at: Option<Timestamp>,
}

impl Plan {
    /// Whether it sets and deletes no offset.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.forget.is_empty()
    }

    /// Returns the topics in which it sets or deletes offsets.
    pub fn topics(&self) -> BTreeSet<&str> {
        let forgotten = self.forget.values().map(|offset| offset.topic.as_str());
        self.changes.iter().map(|change| change.topic.as_str()).chain(forgotten).collect_set()
    }

    /// Returns the new offsets.
    pub fn offsets(&self) -> BTreeMap<TopicPartition, Offset> {
        self.changes.iter().map(|change| (change.id, change.to)).collect_map()
    }

    /// Returns `reads 5 records again and skips 2 records`, or `None` if no committed offset moves.
    pub fn costs(&self) -> Option<String> {
        let again: u64 = self.changes.iter().map(OffsetChange::read_again).sum();
        let skipped: u64 = self.changes.iter().map(OffsetChange::skipped).sum();
        let mut costs = Vec::new();
        if again > 0 {
            costs.push(format!("reads {} again", counted(again, "record")));
        }
        if skipped > 0 {
            costs.push(format!("skips {}", counted(skipped, "record")));
        }
        (!costs.is_empty()).then(|| costs.join(" and "))
    }
}

/// The old and the new offset of one partition.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct OffsetChange {
    /// The topic's name.
    pub topic: String,
    /// The topic's id and the partition.
    pub id: TopicPartition,
    /// The committed offset, if there is one.
    pub from: Option<Offset>,
    /// The new offset.
    pub to: Offset,
    /// The requested offset, if it was out of range.
    pub asked: Option<Offset>,
}

/// An offset that an undo deletes.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ForgottenOffset {
    /// The topic's name.
    pub topic: String,
    /// The committed offset, if there is one.
    pub from: Option<Offset>,
}

impl OffsetChange {
    /// Counts the offsets that the group moves back.
    pub fn read_again(&self) -> u64 {
        self.from.map_or(0, |from| from.since(self.to))
    }

    /// Counts the offsets that the group moves forward.
    pub fn skipped(&self) -> u64 {
        self.from.map_or(0, |from| self.to.since(from))
    }

    /// Explains why the new offset is not the requested one.
    pub fn remark(&self) -> Option<String> {
        let asked = self.asked?;
        let side = if asked > self.to { "beyond the end" } else { "before the beginning" };
        Some(format!("{} is {side}", thousands(asked.0)))
    }
}

/// Parses a shift, such as `-1000` or `+1`.
///
/// # Errors
/// If the text is not a whole number.
pub fn parse_shift(text: &str) -> Result<i64, String> {
    let digits = text.strip_prefix('+').unwrap_or(text);
    digits.parse().map_err(|_| "write a number of records, e.g. -1000 or +1".to_owned())
}

/// Works out the new offsets, and changes nothing.
///
/// # Errors
/// If the group has members and the request is not live, a member has its own offsets, a topic or partition does not exist, or the
/// request selects no partition.
pub async fn plan(client: &Client, request: &Request) -> Result<Plan, Failure> {
    let may_be_new = request.target != Target::Undo && !request.is_live;
    let report = match client.admin().group_report(&request.group).await {
        Ok(report) => Some(report),
        Err(error) if may_be_new && error.code() == Some(ErrorCode::UnknownGroup) => None,
        Err(error) => return Err(group_failure_with_nearest(client, &request.group, error).await),
    };
    let has_unfinished_reset =
        report.iter().flat_map(|report| &report.pending_change).any(|change| change.has_reset());
    let (group, share, mut last_reset, pause) = report
        .clone()
        .map(|report| (Some(report.description), report.share, report.last_reset, report.pause))
        .unwrap_or_default();
    if let Some(group) = group.as_ref().filter(|group| !group.members.is_empty() && !request.is_live) {
        return Err(away::not_empty_failure(group, "reset it").hint(request.live_advice()));
    }
    let mut plan = Plan {
        changes: Vec::new(),
        forget: BTreeMap::new(),
        notes: Vec::new(),
        has_side_effects: false,
        is_new_group: group.is_none(),
        is_share_group: share.is_some(),
        is_paused: pause.is_some(),
        cancels_reset: request.target == Target::Undo && has_unfinished_reset,
        is_partial_undo: false,
        last_reset_at: last_reset.as_ref().map(|reset| reset.at),
    };
    if plan.cancels_reset {
        if request.has_selection() {
            return Err(Failure::failed(
                "the last reset has not finished, and can only be cancelled as a whole",
            )
            .hint("name no topic and no partition, or wait for it"));
        }
        plan.notes.push("the last reset has not written its offsets yet, so the undo cancels it".to_owned());
        return Ok(plan);
    }

    let committed: BTreeMap<TopicPartition, Offset> =
        group.iter().flat_map(|group| &group.offsets).map(|offset| (offset.id, offset.offset)).collect_map();
    if request.target == Target::Undo {
        plan_undo(client, request, last_reset.take(), &committed, &mut plan).await?;
    } else {
        let topics = select_topics(request, group.as_ref())?;
        if request.target == Target::Listed {
            request.offsets.require("--to", request.partitions.iter().copied().map(PartitionIndex))?;
            if topics.len() > 1 {
                let what = format!("a list of offsets applies to one topic, not {}", topics.len());
                return Err(Failure::usage(what).hint("name one: --topic TOPIC"));
            }
        }
        for topic in topics {
            plan_topic(client, request, &topic, &committed, &mut plan).await?;
        }
    }
    if let Target::To(to) = request.target {
        reject_time_as_offset(to, |asked| plan.changes.iter().any(|planned| planned.to >= asked))?;
    }

    if request.is_forward_only {
        keep_forward_moves(&mut plan);
    }
    if let Target::To(Position::Timestamp(from)) = request.target {
        warn_of_deleted_starts(client, from, &mut plan).await;
    }
    let moves_an_offset = plan.changes.iter().any(|change| change.from != Some(change.to));
    if let Some(last_reset) = last_reset
        && moves_an_offset
    {
        plan.notes.extend(describe_replaced_reset(request, &last_reset, time::now()));
    }
    if sent_letters::topic_of(&request.group).is_some() && !plan.is_empty() {
        plan.notes.push(
            "every dead letter from the new offsets on becomes outstanding, even if it was finished or appended again"
                .to_owned(),
        );
    }
    if let Some(report) = &report {
        check_own_offsets(report, &mut plan)?;
    }
    warn_of_skipped_records(client, &request.group, report.as_ref(), &mut plan).await;
    if let Some(share) = &share {
        note_records_in_flight(share, &mut plan);
    } else if request.is_live && !plan.is_empty() {
        let warnings = warnings::before_live_reset(&snapshot(client, &request.group).await?, &plan.offsets());
        plan.has_side_effects |= !warnings.is_empty();
        plan.notes.extend(warnings.iter().map(|warning| format!("warning: {warning}")));
    }
    Ok(plan)
}

/// A reset cannot move a member that has its own offsets. During a pause, the user can also change them in the program's database.
fn check_own_offsets(report: &GroupReport, plan: &mut Plan) -> Result<(), Failure> {
    let Some(what) = running::describe_own_offsets(report, &plan.topics()) else { return Ok(()) };
    if report.pause.is_none() {
        let pause = advice!("group pause {}", report.description.summary.name);
        return Err(Failure::failed(format!("nothing changed: {what}")).hint(format!(
            "change the offsets there, while the program is stopped or its group is paused: {pause}"
        )));
    }
    plan.has_side_effects = true;
    plan.notes.push(format!("warning: {what}; change the offsets there before you resume the group"));
    Ok(())
}

async fn warn_of_deleted_starts(client: &Client, from: Timestamp, plan: &mut Plan) {
    let by_topic = Vec::from_iter(plan.changes.chunk_by(|a, b| a.topic == b.topic));
    for changes in by_topic {
        let partitions = changes.iter().map(|change| change.id.partition).collect();
        plan.notes.extend(deleted_start::find_warning(client, &changes[0].topic, partitions, from).await);
    }
}

async fn warn_of_skipped_records(
    client: &Client,
    group: &str,
    report: Option<&GroupReport>,
    plan: &mut Plan,
) {
    let skipped = Vec::from_iter(plan.changes.chunk_by(|a, b| a.topic == b.topic).map(|changes| {
        let ranges =
            changes.iter().map(|change| (change.id.partition, change.from.unwrap_or_default()..change.to));
        Records::within(&changes[0].topic, ranges)
    }));
    let forgotten = Vec::from_iter(&plan.forget);
    let forgotten = Vec::from_iter(forgotten.chunk_by(|a, b| a.0.topic == b.0.topic).map(|offsets| {
        let ranges =
            offsets.iter().filter_map(|(id, offset)| Some((id.partition, offset.from?..Offset::MAX)));
        Records::within(&offsets[0].1.topic, ranges)
    }));

    let admin = client.admin();
    let removals = match report {
        Some(report) => vec![(Removal::Skip(report), skipped), (Removal::OffsetDeletion(report), forgotten)],
        // A new group loses nothing, except the letters and the retries that already wait for it.
        None if plan.changes.iter().any(|it| it.topic == retry::topic_of(group))
            || sent_letters::topic_of(group).is_some() =>
        {
            vec![(Removal::Start(group), skipped)]
        }
        None => Vec::new(),
    };
    for (removal, records) in removals {
        let needs = needs::find(&admin, removal, &records).await;
        plan.has_side_effects |= !needs.warnings.is_empty();
        plan.notes.extend(needs.lines());
    }
}

/// A group remembers only its last reset. If that is recent, this returns a warning with the commands that then replace its undo.
fn describe_replaced_reset(request: &Request, last: &LastReset, now: Timestamp) -> Option<String> {
    let undoable = last.previous.len() + last.omitted_partitions as usize;
    if now.0.saturating_sub(last.at.0) > RECENT_RESET_MS || undoable == 0 {
        return None;
    }
    let mut by_topic = BTreeMap::<&str, OffsetList>::new();
    for previous in &last.previous {
        if let Some(offset) = previous.offset {
            by_topic.entry(&previous.topic).or_default().0.insert(previous.id.partition, offset);
        }
    }

    let mut warning = format!(
        "warning: after this reset, an undo no longer takes back the reset that {} made at {}",
        output::one_line(&last.by),
        time::show_seconds(last.at)
    );
    let uncovered = undoable - by_topic.values().map(|offsets| offsets.0.len()).sum::<usize>();
    if uncovered > 0 {
        let partitions = counted(uncovered as u64, "partition");
        warning.push_str(&format!("; no earlier offset is known for {partitions} that it moved"));
    }
    let live = if request.is_live { " --live" } else { "" };
    for (topic, offsets) in by_topic {
        let flags = format!("{} --to {offsets}{live}", output::shell_option("--topic", topic));
        let command = output::advise(command!("group reset {}", request.group).flags(&flags));
        warning.push_str(&format!("; to return to the offsets before it: {command}"));
    }
    Some(warning)
}

fn keep_forward_moves(plan: &mut Plan) {
    let reached = plan.changes.extract_if(.., |change| change.from >= Some(change.to)).count() as u64;
    if reached > 0 {
        plan.notes.push(format!(
            "the group has already reached the new offset in {}",
            counted(reached, "partition")
        ));
    }
}

fn note_records_in_flight(share: &ShareGroupReport, plan: &mut Plan) {
    let in_flight = plan.changes.iter().filter_map(|change| share.partitions.get(&change.id));
    let rejected: u64 = in_flight.clone().map(|partition| partition.rejected).sum();
    if rejected > 0 {
        plan.notes.push(format!(
            "the reset discards {} that the broker could not write yet",
            counted(rejected, "dead letter")
        ));
    }
    let acknowledged: u64 = in_flight.map(|partition| partition.finished + partition.rejected).sum();
    if acknowledged > 0 {
        plan.notes.push(format!(
            "the group has acknowledged {} after its start offsets: those from the new offsets on are delivered again",
            counted(acknowledged, "record")
        ));
    }
}

/// Commits `offsets` for the group, and deletes those in `forget`.
///
/// # Errors
/// If the group has members, or its coordinator does not respond.
pub async fn commit(
    client: &Client,
    group: &str,
    offsets: &BTreeMap<TopicPartition, Offset>,
    forget: &BTreeSet<TopicPartition>,
    is_partial_undo: bool,
) -> Result<(), Failure> {
    let committed = match is_partial_undo {
        true => client.admin().undo_part_of_group_reset(group, offsets, forget).await,
        false => client.admin().reset_group(group, offsets, forget).await,
    };
    committed.map_err(|error| group_failure(group, error))
}

fn select_topics(request: &Request, group: Option<&GroupDescription>) -> Result<BTreeSet<String>, Failure> {
    if !request.topics.is_empty() {
        return Ok(request.topics.iter().cloned().collect_set());
    }
    let Some(group) = group else {
        return Err(Failure::usage(format!("no group \"{}\" (UNKNOWN_GROUP, not retriable)", request.group))
            .hint(format!(
                "see what there is: {}   or create it: {}",
                advice!("group list"),
                request.topic_option()
            )));
    };
    let mut topics = group.offsets.iter().map(|offset| offset.topic.clone()).collect_set();
    if let Target::To(_) | Target::Listed = request.target {
        topics.extend(group.members.iter().flat_map(|member| &member.assigned).map(|it| it.topic.clone()));
    }
    // The retries are no history, so the group repeats or skips them only if the user names their topic.
    topics.remove(&retry::topic_of(&request.group));
    if topics.is_empty() {
        let what = format!("group \"{}\" has committed nothing yet", request.group);
        return Err(Failure::usage(what).hint(format!("name its topic: {}", request.topic_option())));
    }
    Ok(topics)
}

async fn plan_undo(
    client: &Client,
    request: &Request,
    last_reset: Option<LastReset>,
    committed: &BTreeMap<TopicPartition, Offset>,
    plan: &mut Plan,
) -> Result<(), Failure> {
    let group = output::one_line(&request.group);
    let reset =
        last_reset.ok_or_else(|| Failure::failed(format!("group \"{group}\" has no reset to undo")))?;
    let omitted = (reset.omitted_partitions > 0).then(|| {
        format!(
            "the last reset also moved {} of topics that are deleted, or that you may not describe; \
             an undo can take that back after the undeletion, or as another user",
            counted(reset.omitted_partitions.into(), "partition")
        )
    });
    if reset.previous.is_empty() && omitted.is_none() {
        return Err(Failure::failed(format!("group \"{group}\" has no reset left to undo")));
    }
    plan.is_partial_undo = request.has_selection() || omitted.is_some();
    plan.notes.push(format!(
        "the last reset was made by {} at {}",
        output::one_line(&reset.by),
        time::show_seconds(reset.at)
    ));
    plan.notes.extend(omitted.clone());
    for topic in
        request.topics.iter().filter(|topic| reset.previous.iter().all(|previous| previous.topic != **topic))
    {
        plan.notes
            .push(format!("the last reset has nothing to undo in topic \"{}\"", output::one_line(topic)));
    }

    let undoable = reset.previous.len() + reset.omitted_partitions as usize;
    let mut by_topic = BTreeMap::<_, BTreeMap<_, _>>::new();
    for previous in reset.previous {
        let is_selected = (request.topics.is_empty() || request.topics.contains(&previous.topic))
            && (request.partitions.is_empty() || request.partitions.contains(&previous.id.partition.0));
        match previous.offset {
            _ if !is_selected => {}
            Some(offset) => {
                _ = by_topic
                    .entry((previous.topic, previous.id.topic))
                    .or_default()
                    .insert(previous.id.partition, offset)
            }
            None => {
                let from = committed.get(&previous.id).copied();
                plan.forget.insert(previous.id, ForgottenOffset { topic: previous.topic, from });
            }
        }
    }
    for ((topic, topic_id), offsets) in by_topic {
        let found =
            client.admin().list_offsets(&topic, offsets.keys().map(|index| (*index, Position::End))).await;
        for found in found.map_err(|error| connect::existing_topic_failure(&topic, error))? {
            let (id, asked) =
                (TopicPartition { topic: topic_id, partition: found.partition }, offsets[&found.partition]);
            let (from, to) = (committed.get(&id).copied(), clamp_offset(asked, &found));
            plan.changes.push(OffsetChange {
                topic: topic.clone(),
                id,
                from,
                to,
                asked: (asked != to).then_some(asked),
            });
        }
    }
    if plan.is_empty() {
        return Err(Failure::failed(omitted.unwrap_or_else(|| {
            format!("the last reset of group \"{group}\" moved none of these partitions, or an undo has already taken them back")
        })));
    }

    note_effects_of_undo(plan, undoable);
    Ok(())
}

/// `undoable` counts the partitions that an undo can still take back, now or later.
fn note_effects_of_undo(plan: &mut Plan, undoable: usize) {
    if plan.is_partial_undo {
        let left = counted((undoable - plan.changes.len() - plan.forget.len()) as u64, "partition");
        plan.notes.push(format!("this partial undo is final, and leaves {left} to a later undo"));
    }
    if !plan.forget.is_empty() {
        plan.notes.push(format!(
            "the group had no offset in {} before that reset, and loses it there: its consumers then start as in a new group",
            counted(plan.forget.len() as u64, "partition")
        ));
    }
    if plan.changes.iter().any(|change| change.skipped() > 0) {
        plan.notes.push(
            "this undo moves the group forward, because the last reset or undo moved it back".to_owned(),
        );
    }
}

async fn plan_topic(
    client: &Client,
    request: &Request,
    topic: &str,
    committed: &BTreeMap<TopicPartition, Offset>,
    plan: &mut Plan,
) -> Result<(), Failure> {
    let about = |error| connect::existing_topic_failure(topic, error);
    let described = client.admin().describe_topic_metadata(topic).await.map_err(about)?;
    let all = described.partitions.iter().map(|partition| partition.partition);
    let chosen: Vec<PartitionIndex> = match request.partitions.is_empty() {
        true if request.target == Target::Listed => request.offsets.0.keys().copied().collect(),
        true => all.collect(),
        false => request.partitions.iter().copied().map(PartitionIndex).collect(),
    };
    // An out-of-range offset is clamped, so that it does not fail the whole reset.
    let position = match request.target {
        Target::To(Position::Offset(_)) | Target::Listed | Target::Shift(_) | Target::Undo => Position::End,
        Target::To(position) => position,
    };
    // The end lies before open transactions, so that the group gets all of their records or none.
    let at = chosen.iter().map(|partition| (*partition, position));
    let found =
        client.admin().list_offsets_with(topic, at, IsolationLevel::ReadCommitted).await.map_err(about)?;
    let planned = found.iter().filter_map(|found| {
        let id = TopicPartition { topic: described.id, partition: found.partition };
        let from = committed.get(&id).copied();
        let asked = match request.target {
            Target::To(Position::Offset(offset)) => Some(offset),
            Target::Listed => request.offsets.0.get(&found.partition).copied(),
            Target::To(_) | Target::Undo => None,
            Target::Shift(shift) => Some(Offset(from?.0.saturating_add_signed(shift))),
        };
        let to = asked.map_or(found.offset, |asked| clamp_offset(asked, found));
        let asked = asked.filter(|asked| *asked != to);
        Some(OffsetChange { topic: topic.to_owned(), id, from, to, asked })
    });
    let planned: Vec<_> = planned.collect();
    if planned.is_empty() {
        let mut flags = output::shell_option("--topic", topic);
        request.partitions.iter().for_each(|partition| flags.push_str(&format!(" --partition {partition}")));
        flags.push_str(if request.is_live { " --to OFFSET --live" } else { " --to beginning" });
        let command = output::advise(command!("group reset {}", request.group).flags(&flags));
        return Err(Failure::failed(format!("group \"{}\" has committed nothing in {topic}", request.group))
            .hint(format!("choose a position instead of a shift: {command}")));
    }
    if planned.len() < found.len() {
        let left = counted((found.len() - planned.len()) as u64, "partition");
        plan.notes.push(format!("a shift does not move {left} of {topic} without a committed offset"));
    }
    // A time after the last readable record also resolves to the end.
    let may_be_end = matches!(request.target, Target::To(to)
        if !matches!(to, Position::Beginning | Position::Offset(_) | Position::BeforeEnd(_)));
    let held =
        found.iter().filter(|found| found.timestamp.is_none() && found.offset < found.high_watermark).count();
    if may_be_end && held > 0 {
        let held = counted(held as u64, "partition");
        plan.notes.push(format!(
            "in {held} of {topic} the new offset is the start of an open transaction: \
             the group still gets the later records"
        ));
    }
    plan.changes.extend(planned);
    Ok(())
}

/// Clamps `offset` to the partition's log start and high watermark.
fn clamp_offset(offset: Offset, partition: &PartitionOffset) -> Offset {
    Offset(offset.0.clamp(partition.log_start.0, partition.high_watermark.0.max(partition.log_start.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_range_offset_is_clamped() {
        let partition = PartitionOffset {
            partition: PartitionIndex(0),
            offset: Offset(3),
            timestamp: None,
            log_start: Offset(2),
            high_watermark: Offset(9),
        };
        assert_eq!([0, 5, 9, 50].map(|at| clamp_offset(Offset(at), &partition).0), [2, 5, 9, 9]);
    }
}
