//! Says what a pause or a live reset can do to a group besides its purpose. Does no I/O.

use std::collections::BTreeMap;

use quire_client::{GroupDescription, GroupPause, GroupProgress, Offset, TopicPartition};
use quire_protocol::CollectBTree;
use quire_protocol::command;

use super::explain::{Snapshot, format_partitions};
use crate::output::{advise, one_line, shell_option};
use crate::time;

/// The assignors of Kafka's client libraries, whose members accept an assignment that the coordinator has shortened.
const KNOWN_ASSIGNORS: [&str; 6] =
    ["range", "roundrobin", "sticky", "cooperative-sticky", "RoundRobinAssigner", "rack-affinity"];
/// The coordinator refuses to change these groups, and gives the reason.
pub(crate) const REFUSED_ASSIGNORS: [&str; 2] = ["stream", "faust"];

/// Returns the warnings to show before a pause.
pub fn before_pause(group: &Snapshot) -> Vec<String> {
    if group.pause.is_some() {
        return Vec::new();
    }
    let repeats = by_topic(uncommitted(group).filter(|progress| may_have_records(progress))).map(|partitions| {
        format!(
            "the group has no offset in {}. Unless a member commits one now, it continues at the beginning there, \
             also with auto.offset.reset=latest",
            name_partitions(&partitions)
        )
    });
    unknown_assignor(group).into_iter().chain(repeats).collect()
}

/// Returns the commands that skip the older records of the partitions which a pause has put at their beginning. Also names the
/// partitions that got no offset, because the group is at a limit.
pub fn after_pause(before: &Snapshot, paused: &Snapshot) -> Vec<String> {
    let Some(pause) = &paused.pause else { return Vec::new() };
    let first = paused.progress.iter().filter(|progress| progress.committed_at == Some(pause.at));
    let first = first.map(|progress| progress.id).collect_set();
    let repeated = uncommitted(before).filter(|progress| {
        first.contains(&progress.id) && progress.log.is_ok() && may_have_records(progress)
    });

    let skips = by_topic(repeated).map(|partitions| {
        let ends = partitions.iter().filter_map(|progress| {
            Some(format!("{}={}", progress.id.partition, progress.log.as_ref().ok()?.end.0))
        });
        let topic = shell_option("--topic", &partitions[0].topic);
        let flags = format!("{topic} --to {} --forward-only --live --yes", Vec::from_iter(ends).join(","));
        format!(
            "if its consumers start at the end, skip the records from before the pause: {}",
            advise(command!("group reset {}", paused.group.summary.name).flags(&flags))
        )
    });
    skips.chain(by_topic(uncommitted(paused)).map(|partitions| may_skip(&partitions))).collect()
}

/// Names the topics to which a group has first subscribed during its pause.
pub fn before_resume(group: &GroupDescription, pause: Option<&GroupPause>) -> Vec<String> {
    let Some(pause) = pause else { return Vec::new() };
    if group.protocol == "share" || group.members.is_empty() {
        return Vec::new();
    }

    let committed = group.offsets.iter().map(|offset| &offset.topic).collect_set();
    let new = group.summary.topics.iter().filter(|topic| !committed.contains(topic));
    let warnings = new.map(|topic| {
        format!(
            "the group has no offset in {}. If a partition has records from before the pause, auto.offset.reset=latest also skips \
             its later ones; a live reset of that topic to {} delivers those",
            one_line(topic),
            time::show_seconds(pause.at)
        )
    });
    warnings.collect()
}

/// Returns the warnings to show before a live reset to these offsets.
pub fn before_live_reset(group: &Snapshot, offsets: &BTreeMap<TopicPartition, Offset>) -> Vec<String> {
    // Only eager members give up the partitions that do not move.
    let may_be_eager = group.group.assignor != "cooperative-sticky"
        && group.group.members.iter().any(|member| group.protocol_of(member) == "classic");
    let mut warnings = Vec::from_iter(unknown_assignor(group));
    if may_be_eager {
        let left = uncommitted(group)
            .filter(|progress| may_have_records(progress) && !offsets.contains_key(&progress.id));
        warnings.extend(by_topic(left).map(|partitions| may_skip(&partitions)));
    }
    warnings
}

fn unknown_assignor(Snapshot { group, .. }: &Snapshot) -> Option<String> {
    let name = group.assignor.as_str();
    let is_known = name.is_empty() || KNOWN_ASSIGNORS.contains(&name) || REFUSED_ASSIGNORS.contains(&name);
    if is_known || group.protocol != "classic" || group.summary.topics.is_empty() {
        return None;
    }
    Some(format!(
        "the assignor \"{}\" is unknown. Members get fewer partitions than it assigns, and fail if they check that",
        one_line(name)
    ))
}

fn may_skip(partitions: &[&GroupProgress]) -> String {
    format!(
        "the group has no offset in {}. With auto.offset.reset=latest it may skip the records that arrive there meanwhile",
        name_partitions(partitions)
    )
}

/// Returns the partitions that a consumer group reads without a committed offset.
fn uncommitted(snapshot: &Snapshot) -> impl Iterator<Item = &GroupProgress> {
    let group = &snapshot.group;
    let all = if snapshot.share.is_some() { &[][..] } else { &snapshot.progress[..] };
    all.iter().filter(move |progress| {
        progress.committed.is_none()
            && (group.members.is_empty() || group.summary.topics.contains(&progress.topic))
    })
}

fn may_have_records(progress: &GroupProgress) -> bool {
    !progress.log.as_ref().is_ok_and(|log| log.lag == 0)
}

fn by_topic<'a>(
    partitions: impl Iterator<Item = &'a GroupProgress>,
) -> impl Iterator<Item = Vec<&'a GroupProgress>> {
    let mut topics = BTreeMap::<&str, Vec<_>>::new();
    for progress in partitions {
        topics.entry(&progress.topic).or_default().push(progress);
    }
    topics.into_values()
}

fn name_partitions(partitions: &[&GroupProgress]) -> String {
    let named =
        Vec::from_iter(partitions.iter().map(|progress| (progress.topic.as_str(), progress.id.partition.0)));
    format_partitions(&named)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::sample::{id, member, progress, snapshot};

    fn classic_group(assignor: &str) -> Snapshot {
        let mut group = snapshot(vec![member("a", &[0])], vec![progress(0, 50, 7, 1, Some(0))]);
        (group.group.protocol, group.group.assignor) = ("classic".into(), assignor.into());
        group
    }

    #[test]
    fn only_an_unknown_assignor_gets_a_warning() {
        for (assignor, count) in [("range", 0), ("faust", 0), ("our-own", 1)] {
            let group = classic_group(assignor);
            assert_eq!(
                [before_pause(&group).len(), before_live_reset(&group, &BTreeMap::new()).len()],
                [count; 2],
                "{assignor}"
            );
        }
    }

    #[test]
    fn a_reset_names_the_partitions_that_it_leaves_without_an_offset() {
        let mut group = classic_group("range");
        group.progress[0].committed = None;
        assert!(
            before_live_reset(&group, &BTreeMap::new())[0].contains("no offset in partition 0 of flights")
        );
        assert!(before_live_reset(&group, &[(id(0), Offset(3))].into()).is_empty());
    }
}
