//! The partitions that no member reads: a topic that the group has left, and subscribed partitions without an owner.

use quire_client::{GroupDescription, GroupProgress, GroupState};
use quire_protocol::{CollectBTree, retry};

use super::{Finding, Severity, Snapshot, add_finding, format_partitions, group_name};
use crate::advice;
use crate::output::{counted, one_line};

/// Whether the group has only old offsets in this partition. Without members, the group's subscription is unknown.
pub(super) fn is_left(group: &GroupDescription, progress: &GroupProgress) -> bool {
    let subscribed = &group.summary.topics;
    // The coordinator reports a deleted topic without its name.
    let is_known = !group.members.is_empty() && !subscribed.is_empty() && !progress.topic.is_empty();
    is_known && progress.member.is_none() && !subscribed.contains(&progress.topic)
}

pub(super) fn check_left_topics(now: &Snapshot, findings: &mut Vec<Finding>) {
    for partitions in now.left.chunk_by(|a, b| a.id.topic == b.id.topic) {
        let (topic, unread) = (&partitions[0].topic, sum_lag(partitions));
        if unread == 0 || *topic == retry::topic_of(group_name(now)) {
            continue;
        }
        add_finding(
            findings,
            Severity::Note,
            format!(
                "no member subscribes to {}, so the group's lag omits its {}",
                one_line(topic),
                counted(unread, "unread record")
            ),
            format!(
                "start a consumer of that topic, or delete the offsets that the group no longer needs: {}",
                advice!("group delete {} --topic {}", group_name(now), topic)
            ),
        );
    }
}

/// Reports the retries of a running group whose members do not subscribe to its retry topic.
pub(super) fn check_unread_retries(now: &Snapshot, findings: &mut Vec<Finding>) {
    let topic = retry::topic_of(group_name(now));
    let has_retries =
        now.has_unstarted_retries || sum_lag(now.left.iter().filter(|it| it.topic == topic)) > 0;
    if has_retries && !now.group.members.is_empty() {
        add_finding(
            findings,
            Severity::Failed,
            format!("retries wait in {topic}, and no member reads that topic"),
            format!(
                "start a pool or a worker of release 0.3.0 or later, whose user may consume all of its dead.letter.origins: {}",
                advice!("topic describe {} --settings", topic)
            ),
        );
    }
}

/// Reports the records in partitions that a stable group has given to no member. A classic group's leader makes the assignment
/// from its own metadata, so the coordinator cannot add a new partition to it.
pub(super) fn check_unowned(now: &Snapshot, findings: &mut Vec<Finding>) {
    let group = &now.group;
    if group.summary.state != GroupState::Stable || group.summary.topics.is_empty() || now.share.is_some() {
        return;
    }
    let targets = group.members.iter().flat_map(|member| &member.target);
    let explained = targets.chain(&now.unassigned).map(|partition| partition.id).collect_set();
    let unowned = Vec::from_iter(now.progress.iter().filter(|progress| {
        let has_lag = progress.log.as_ref().is_ok_and(|log| log.lag > 0);
        has_lag && progress.member.is_none() && !explained.contains(&progress.id)
    }));
    if unowned.is_empty() {
        return;
    }

    let named = Vec::from_iter(unowned.iter().map(|it| (it.topic.as_str(), it.id.partition.0)));
    let waiting = counted(sum_lag(unowned), "waiting record");
    let todo = match group.protocol.as_str() {
        "classic" => {
            "the group's leader assigns new partitions at its next metadata refresh, by default within 5 minutes; \
             to assign them now, restart the members"
        }
        _ => "the coordinator assigns new partitions at the members' next heartbeats: check again",
    };
    let what = format!("{}: no member is assigned to read the {waiting}", format_partitions(&named));
    add_finding(findings, Severity::Stuck, what, todo);
}

fn sum_lag<'a>(partitions: impl IntoIterator<Item = &'a GroupProgress>) -> u64 {
    partitions.into_iter().flat_map(|progress| &progress.log).map(|log| log.lag).sum()
}
