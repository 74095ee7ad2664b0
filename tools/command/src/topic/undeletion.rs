//! The names, commands and warnings around a deleted topic and its undeletion.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quire_client::{
    Admin, DeletedTopic, Error, GroupReport, GroupState, PartitionIndex, TopicDescription, UndeletedTopic,
};
use quire_protocol::sent_letters::{POOL_TOPIC_SUFFIX, SentLetters, group_of};
use quire_protocol::{CollectBTree, SET_ASIDE_INFIX, limits};
use tokio::time::{Instant, sleep};

use super::readers::{ReaderNotes, is_unmovable};
use crate::advice;
use crate::group::outstanding::is_dead_letter_topic;
use crate::offset_list::OffsetList;
use crate::output::{counted, one_line};
use crate::time;

/// Long enough for the three heartbeats and two rebalances of a reset, at the default intervals.
const GROUP_WAIT_MAX: Duration = Duration::from_secs(25);
/// A coordinator that is busy, or still loading its groups, gets this long to list them.
const LISTING_RETRY_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const NAMED_PARTITIONS_MAX: usize = 20;

type SentByPartition = BTreeMap<PartitionIndex, SentLetters>;

/// Returns the name for a newer topic that gives way to this one. It keeps the prefix, so that permissions on prefixes cover it.
pub fn set_aside_name(topic: &DeletedTopic) -> String {
    let digits = String::from_iter(time::show(topic.deleted_at).chars().filter(char::is_ascii_digit));
    with_suffix(&topic.name, &format!("{SET_ASIDE_INFIX}{digits}"))
}

/// Appends a suffix to a topic's name, which is shortened if necessary.
pub fn with_suffix(name: &str, suffix: &str) -> String {
    name.chars().take(limits::TOPIC_NAME_BYTES_MAX - suffix.len()).chain(suffix.chars()).collect()
}

/// Returns the command that erases a deleted topic. It has the id, because the name would also erase a newer topic.
pub fn purge_command(topic: &DeletedTopic) -> String {
    advice!("topic delete {} --purge --if-exists", topic.id)
}

/// Returns the offsets from which a replay of the newer topic looks for its earlier copies.
pub fn replay_offsets(topic: &UndeletedTopic) -> OffsetList {
    let mut offsets = topic.end_offsets.clone();
    // The flag needs a value. A partition without one is read from its beginning.
    offsets.entry(quire_client::PartitionIndex(0)).or_default();
    OffsetList(offsets)
}

/// Says in which ways an undeleted topic differs from the deleted one.
pub fn list_topic_warnings(topic: &TopicDescription, undeletion: Option<&UndeletedTopic>) -> Vec<String> {
    let mut warnings = Vec::new();
    let offline = topic.partitions.iter().filter(|partition| partition.leader.is_none()).count();
    if offline > 0 {
        warnings.push(format!(
            "no broker leads {}; see: {}",
            counted(offline as u64, "partition"),
            advice!("cluster status")
        ));
    }
    let Some(undeletion) = undeletion else { return warnings };

    let replicas = topic.partitions.iter().map(|partition| partition.replicas.len()).min().unwrap_or(0);
    if replicas < undeletion.replicas as usize {
        warnings.push(format!(
            "it had {} replicas and now has {replicas}, because brokers were removed",
            undeletion.replicas
        ));
    }
    warnings
}

/// Lets the progress of a dead-letter topic follow its new name. That is the undeleted topic, or the one that was set aside for it.
/// Returns a warning if that fails, because finished letters would then count as outstanding again.
pub async fn move_sent_letters(
    admin: &Admin,
    old_name: &str,
    topic: &TopicDescription,
    undeleted: Option<&UndeletedTopic>,
) -> Vec<String> {
    let set_aside = undeleted.and_then(|undeleted| undeleted.set_aside.as_deref());
    let renamed = set_aside.unwrap_or(&topic.name);
    if renamed == old_name {
        return Vec::new();
    }

    // Most topics have no letters, and a fetch of their offsets would create the cluster's offsets topic.
    if !is_dead_letter_topic(topic, |_| true) && !old_name.ends_with(POOL_TOPIC_SUFFIX) {
        let groups = admin.list_groups().await.unwrap_or_default().groups;
        if groups.iter().all(|group| group.name != group_of(old_name)) {
            return Vec::new();
        }
    }

    let outcome = match read_sent_letters(admin, old_name, renamed).await {
        Ok((_, sent)) if sent.is_empty() => Ok(()),
        Ok((renamed, sent)) => add_sent_letters(admin, &renamed, sent).await,
        Err(error) => Err(error),
    };
    Vec::from_iter(outcome.err().map(|error| {
        format!(
            "finished dead letters in {} may count as outstanding again ({}); check them before you retry any: {}",
            one_line(renamed),
            one_line(&error.to_string()),
            advice!("consume {} --no-follow --json", renamed)
        )
    }))
}

/// Returns the topic `name`, and the letters that were sent while it had its old name.
async fn read_sent_letters(
    admin: &Admin,
    old_name: &str,
    name: &str,
) -> Result<(TopicDescription, SentByPartition), Error> {
    let topic = admin.describe_topic_metadata(name).await?;
    let mut former = topic.clone();
    old_name.clone_into(&mut former.name);
    let sent = admin.sent_letters(&former).await?;
    Ok((topic, sent))
}

/// Keeps the progress that the topic has from an earlier time under this name.
async fn add_sent_letters(
    admin: &Admin,
    topic: &TopicDescription,
    mut sent: SentByPartition,
) -> Result<(), Error> {
    let earlier = admin.sent_letters(topic).await?;
    for (partition, sent) in &mut sent {
        if let Some(earlier) = earlier.get(partition) {
            sent.merge(earlier);
        }
        admin.commit_sent_letters(topic, *partition, sent).await?;
    }
    Ok(())
}

/// Waits until the topic's running groups have its partitions, and returns the warnings about them.
pub async fn wait_for_groups(admin: &Admin, topic: &TopicDescription) -> ReaderNotes {
    let deadline = Instant::now() + GROUP_WAIT_MAX;
    let mut warnings = BTreeSet::new();
    let mut skips = BTreeSet::new();
    let mut is_first = true;
    let mut incomplete_since = None;
    loop {
        let all = admin.all_group_reports().await.ok();
        let is_complete = all.as_ref().is_some_and(|all| all.unknown.is_empty());
        if is_complete {
            incomplete_since = None;
        } else if incomplete_since.get_or_insert_with(Instant::now).elapsed() < LISTING_RETRY_MAX {
            sleep(POLL_INTERVAL).await;
            continue;
        }

        let running = Vec::from_iter(all.iter().flat_map(|all| &all.reports).filter(|report| {
            let summary = &report.description.summary;
            summary.members > 0 && summary.topics.contains(&topic.name)
        }));
        if is_first {
            warnings.extend(running.iter().filter_map(|report| describe_first_offsets(report, topic)));
            skips.extend(running.iter().filter_map(|report| describe_unmoved(report)));
        }

        let moving = Vec::from_iter(running.iter().filter(|report| is_moving(report)));
        // At the first look, a coordinator may not have the undeletion in its metadata yet.
        let is_done = running.is_empty() || (moving.is_empty() && !is_first);
        if is_done || Instant::now() >= deadline {
            let names = moving.iter().map(|report| one_line(&report.description.summary.name));
            warnings.extend(names.map(|name| {
                format!("group {name} is still rebalancing; it continues at its offsets afterwards")
            }));
            skips.extend(running.iter().filter_map(|report| describe_unusable_offsets(report, topic)));
            if !is_complete {
                warnings.insert(format!("some groups could not be checked; see: {}", advice!("group list")));
            }
            return ReaderNotes {
                may_skip: !skips.is_empty(),
                sentences: warnings.into_iter().chain(skips).collect(),
            };
        }
        is_first = false;
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns a warning for each group that has unread records in the topic, and is not subscribed to its present name.
pub async fn list_groups_behind(admin: &Admin, topic: &TopicDescription) -> Vec<String> {
    // `wait_for_groups` warns if the groups cannot be listed.
    let Ok(all) = admin.all_group_reports().await else { return Vec::new() };
    all.reports.iter().filter_map(|report| describe_unread_records(report, topic)).collect()
}

fn describe_unread_records(report: &GroupReport, topic: &TopicDescription) -> Option<String> {
    let group = &report.description;
    let is_reading =
        group.members.iter().flat_map(|member| &member.assigned).any(|it| it.topic == topic.name);
    let offsets = group.offsets.iter().filter(|offset| offset.id.topic == topic.id);
    let committed = offsets.map(|offset| (offset.id.partition, offset.offset)).collect_map();
    if is_reading || committed.is_empty() {
        return None;
    }

    let lag = topic.partitions.iter().map(|partition| {
        let next = committed.get(&partition.partition).copied().unwrap_or_default();
        partition.high_watermark.since(next.max(partition.log_start))
    });
    let lag: u64 = lag.sum();
    (lag > 0).then(|| {
        format!(
            "group {} has not read up to {} of this topic, and reads them only if it subscribes to \"{}\"",
            one_line(&group.summary.name),
            counted(lag, "record"),
            topic.name
        )
    })
}

fn describe_unmoved(GroupReport { description: group, .. }: &GroupReport) -> Option<String> {
    if !is_unmovable(group) {
        return None;
    }
    Some(format!(
        "group {} cannot be moved while it runs. If it has read a newer topic of this name, it may skip records: stop it, and reset it",
        one_line(&group.summary.name)
    ))
}

fn is_moving(report: &GroupReport) -> bool {
    report.pending_change.is_some() || report.description.summary.state == GroupState::Reconciling
}

/// The coordinator commits the log start where a running group has no offset, so that the group skips nothing.
fn describe_first_offsets(report: &GroupReport, topic: &TopicDescription) -> Option<String> {
    let group = &report.description;
    let offsets = group.offsets.iter().filter(|offset| offset.id.topic == topic.id);
    let committed = offsets.map(|offset| (offset.id.partition, offset.offset)).collect_map();
    let at_start = topic.partitions.iter().filter(|partition| {
        partition.log_start < partition.high_watermark
            && committed.get(&partition.partition) == Some(&partition.log_start)
    });
    let missing = Vec::from_iter(at_start.map(|partition| partition.partition));
    if missing.is_empty() {
        return None;
    }

    let named = Vec::from_iter(missing.iter().take(NAMED_PARTITIONS_MAX).map(ToString::to_string));
    Some(format!(
        "group {} had committed no record of {} {}{}, so it starts at the first one there",
        one_line(&group.summary.name),
        if missing.len() == 1 { "partition" } else { "partitions" },
        named.join(", "),
        if missing.len() > named.len() { " and more" } else { "" }
    ))
}

/// A member applies `auto.offset.reset` if its offset is missing or before the log start, which is unknown without a leader.
fn describe_unusable_offsets(report: &GroupReport, topic: &TopicDescription) -> Option<String> {
    let group = &report.description;
    let offsets = group.offsets.iter().filter(|offset| offset.id.topic == topic.id);
    let committed = offsets.map(|offset| (offset.id.partition, offset.offset)).collect_map();
    let unusable = topic.partitions.iter().filter(|partition| {
        committed.get(&partition.partition).is_none_or(|offset| {
            *offset < partition.log_start || (offset.0 == 0 && partition.leader.is_none())
        })
    });
    let count = unusable.count() as u64;
    if count == 0 || report.share.is_some() {
        return None;
    }

    Some(format!(
        "group {} may have no usable offset in {}, where auto.offset.reset=latest skips records; see: {}",
        one_line(&group.summary.name),
        counted(count, "partition"),
        advice!("group describe {}", group.summary.name)
    ))
}
