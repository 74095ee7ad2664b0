//! Compares the offsets that the source's groups have committed with those of the same groups here.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::time::Instant;

use quire_client::Client;
use quire_client::mirror::{MirrorState, MirroredTopic};
use quire_command::output::counted;
use quire_node::mirror_source::{ResponseError, Source, explain};

use super::logs::{RETRY_DELAY, RETRY_TIMEOUT};
use super::report::{GroupOffsetReport, OffsetState, TopicReport};
use crate::mirror::sources::{is_group_refused, is_share_group};

/// Fails with the first reason why groups are missing, after it has compared the others.
pub(super) async fn compare_groups(
    client: &Client,
    source: &Source,
    topics: &[MirroredTopic],
    reports: &mut [TopicReport],
) -> Result<(), String> {
    let started = Instant::now();
    let (local, metadata, mut listed) = loop {
        // In this order, the copied offsets of a running group are never ahead.
        let local = client.admin().all_group_reports().await.map_err(|error| error.to_string())?;
        let metadata = source.metadata(Some(&[])).await.map_err(|error| error.to_string())?;
        let listed = source.groups(&metadata).await;
        // A coordinator that has just moved lists its groups a moment later.
        if (local.unknown.is_empty() && listed.failures.is_empty()) || started.elapsed() > RETRY_TIMEOUT {
            break (local, metadata, listed);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    };
    if let Some(why) = local.unknown.first() {
        return Err(why.clone());
    }
    let mut has_hidden = source.hides_groups(&metadata).await;
    listed.groups.retain(|group| !is_share_group(group));
    let mut failure = listed.failures.first().map(ToString::to_string);
    let mut here = HashMap::new();
    for group in
        local.reports.iter().filter(|report| report.share.is_none()).map(|report| &report.description)
    {
        let name = group.summary.name.as_str();
        here.extend(
            group.offsets.iter().map(|it| ((name, it.topic.as_str(), it.id.partition.0), it.offset.0)),
        );
    }
    let compared = topics.iter().zip(reports).filter(|(_, report)| !report.partitions.is_empty());
    let mut by_name: HashMap<_, _> =
        compared.map(|(topic, report)| (topic.name.as_str(), (topic.state, report))).collect();
    for (group, offsets) in listed.groups.iter().zip(source.group_offsets(&listed.groups).await) {
        let name = group.name.as_str();
        if offsets.as_ref().is_err_and(is_group_refused) {
            has_hidden = true;
            continue;
        }
        failure =
            failure.or_else(|| offsets.as_ref().err().map(|error| format!("group \"{name}\": {error}")));
        for committed in offsets.unwrap_or_default() {
            let Some((topic_state, report)) = by_name.get_mut(&*committed.topic) else { continue };
            let mirror_offset = here.get(&(name, &*committed.topic, committed.index)).copied();
            let state = match committed.offset.map(|offset| mirror_offset.cmp(&Some(offset.0))) {
                Ok(Ordering::Equal) => OffsetState::Equal,
                Ok(Ordering::Less) => OffsetState::Behind,
                Ok(Ordering::Greater) => OffsetState::Ahead,
                Err(ResponseError::UnstableOffsetCommit) if *topic_state == MirrorState::Copying => {
                    OffsetState::Pending
                }
                Err(code) => {
                    report.errors.push(format!(
                        "group \"{name}\", partition {}: {}",
                        committed.index,
                        explain(code)
                    ));
                    continue;
                }
            };
            let (group, partition, source_offset) =
                (name.to_owned(), committed.index, committed.offset.ok().map(|it| it.0));
            report.groups.push(GroupOffsetReport { group, partition, source_offset, mirror_offset, state });
        }
    }
    for (state, report) in by_name.into_values() {
        if has_hidden {
            report.notes.push("groups that the source's user may not describe were not compared".to_owned());
        }
        report.groups.sort_by(|a, b| (&a.group, a.partition).cmp(&(&b.group, b.partition)));
        let behind = report.groups.iter().filter(|offset| offset.state == OffsetState::Behind).count() as u64;
        if behind > 0 && state != MirrorState::Copying {
            report.differences.push(format!(
                "copying has ended with {} behind the source's",
                counted(behind, "group offset")
            ));
        }
    }
    failure.map_or(Ok(()), Err)
}
