//! Estimates which records a change of settings would delete, before it is made.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_client::{Admin, Offset, TopicDescription};
use quire_protocol::{CollectBTree, is_internal_topic, topic_config};

use super::partitions::{is_count_known, record_count};
use super::settings::{self, CLEANUP_POLICY_KEY, may_delete_records, setting_of};
use crate::archive;
use crate::needs::{self, Records, Removal};
use crate::output::{counted, one_line};

const RETENTION_MS: &str = "retention.ms";
const RETENTION_BYTES: &str = "retention.bytes";

/// The new value of each changed setting, as it would be stored; `None` if that is unknown.
pub type NewSettings = BTreeMap<String, Option<String>>;

/// Returns the value that a reset gives, unless the cluster's defaults cannot be read.
pub async fn value_after_reset(admin: &Admin, topic: &TopicDescription, key: &str) -> Option<String> {
    if let Some(value) = settings::default_with_key_index(topic, key) {
        return Some(value.to_owned());
    }
    let of_cluster = match is_internal_topic(&topic.name) {
        true => None,
        false => admin.topic_defaults().await.ok()?.overrides.remove(key),
    };
    settings::value_after_reset(key, of_cluster, topic.replicas)
}

/// Says how many records the settings would delete, and then who still needs them. Returns no warning if they delete none.
pub async fn list_warnings(admin: &Admin, topic: &TopicDescription, new: &NewSettings) -> Vec<String> {
    let Some((loss, records)) = estimate(admin, topic, new).await else { return Vec::new() };
    let needs = needs::find(admin, Removal::Cleanup, &[records]).await;
    [loss].into_iter().chain(needs.warnings).collect()
}

/// Returns a sentence about the loss, and the records that may be deleted.
async fn estimate(admin: &Admin, topic: &TopicDescription, new: &NewSettings) -> Option<(String, Records)> {
    let policy = effective(topic, new, CLEANUP_POLICY_KEY);
    let is_risky = |key: &str| {
        new.get(key)
            .is_some_and(|value| may_delete_records(key, setting_of(topic, key), value.as_deref(), policy))
    };
    let risky = Vec::from_iter(new.keys().map(String::as_str).filter(|key| is_risky(key)));
    if risky.is_empty()
        || new.iter().any(|(key, value)| settings::is_refused_by_protection(topic, key, value.as_deref()))
    {
        return None;
    }
    let (name, all) = (one_line(&topic.name), Records::all(&topic.name));
    let Ok(topic) = admin.describe_topic_at_leaders(&topic.name).await else {
        return Some((format!("this change may delete records of {name}"), all));
    };
    if risky.contains(&topic_config::archive::ENABLE) && archive::find_enabled(admin).await.is_some() {
        let loss =
            format!("this change deletes the archived records of {name}, also from all restore points");
        let only_archived = find_only_archived(admin, &topic).await.filter(|_| risky.len() == 1);
        return Some((loss, only_archived.unwrap_or(all)));
    }

    let uncounted = (format!("this change may delete records of {name} ({})", record_count(&topic)), all);
    let is_only_retention = risky.iter().all(|key| match *key {
        CLEANUP_POLICY_KEY => settings::is_compacted(&topic) || effective(&topic, new, key) == Some("delete"),
        key => [RETENTION_MS, RETENTION_BYTES].contains(&key),
    });
    let Some(starts) = find_new_starts(admin, &topic, new).await else { return Some(uncounted) };
    let ranges = Vec::from_iter(
        topic.partitions.iter().zip(starts).map(|(it, start)| (it.partition, it.log_start..start)),
    );
    let records: u64 = ranges.iter().map(|(_, range)| range.end.since(range.start)).sum();
    if records == 0 {
        let has_records = topic.partitions.iter().any(|it| it.log_start < it.high_watermark);
        return (has_records && !is_only_retention).then_some(uncounted);
    }

    let loss = format!("this change deletes about {} of {name}", counted(records, "record"));
    // Compaction can remove any record.
    Some((loss, if is_only_retention { Records::within(&topic.name, ranges) } else { uncounted.1 }))
}

/// Returns the records that have left the disks; `None` if that is unknown.
async fn find_only_archived(admin: &Admin, topic: &TopicDescription) -> Option<Records> {
    let status = archive::find_topic(admin, topic).await?;
    let mut ranges = Vec::new();
    for archived in status.topics.iter().flat_map(|topic| &topic.partitions) {
        ranges.push((archived.partition, Offset::ZERO..archived.local_start?));
    }
    Some(Records::within(&topic.name, ranges))
}

fn effective<'a>(topic: &'a TopicDescription, new: &'a NewSettings, key: &str) -> Option<&'a str> {
    new.get(key).map_or(Some(setting_of(topic, key)), Option::as_deref)
}

/// Returns each partition's log start under the new retention; `None` if that is unknown.
async fn find_new_starts(admin: &Admin, topic: &TopicDescription, new: &NewSettings) -> Option<Vec<Offset>> {
    let mut starts = Vec::from_iter(topic.partitions.iter().map(|partition| partition.log_start));
    if !effective(topic, new, CLEANUP_POLICY_KEY)?.contains("delete") {
        return Some(starts);
    }
    if !is_count_known(topic) {
        return None;
    }
    // -1 is no limit.
    if let Ok(millis) = effective(topic, new, RETENTION_MS)?.parse() {
        starts = admin.first_offsets_within(topic, Duration::from_millis(millis)).await.ok()?;
    }
    if let Ok(limit) = effective(topic, new, RETENTION_BYTES)?.parse::<u64>() {
        let archive = archive::find_topic(admin, topic).await;
        let archived = archive.iter().flat_map(|status| &status.topics).flat_map(|topic| &topic.partitions);
        let archived = archived.map(|it| (it.partition, it.bytes)).collect_map();
        for (partition, start) in topic.partitions.iter().zip(&mut starts) {
            let size = archived
                .get(&partition.partition)
                .map_or(partition.size_bytes, |bytes| partition.size_bytes.max(*bytes));
            let offsets = partition.high_watermark.0.saturating_sub(partition.log_start.0);
            let deleted =
                u128::from(offsets) * u128::from(size.saturating_sub(limit)) / u128::from(size.max(1));
            *start = Offset(partition.log_start.0 + deleted as u64).max(*start);
        }
    }
    Some(starts)
}
