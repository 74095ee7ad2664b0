//! The table of all topic settings.

use std::time::Duration;

use super::setting::{Effect, InKafka, Setting, noted, parsed};
use super::values::Values;
use super::{
    CleanupPolicy, DELETION_PROTECTION, DELETION_PROTECTION_DOC, KEY_INDEX, KEY_PARTITIONER, LEADER_ACKS,
    LONG_MAX, MESSAGE_BYTES_MIN, MILLION, MessageTimestampType, SEGMENT_MS_MIN, Sync, THROTTLED_FOLLOWERS,
    THROTTLED_LEADERS, TIMESTAMP_AFTER_MAX, TIMESTAMP_BEFORE_MAX, TIMESTAMP_DIFFERENCE_MAX, archive,
    parse_flag, parse_in_range, parse_or_unlimited, parse_ratio,
};
use crate::{dead_letter, limits};

const LONG_MAX_TEXT: &str = "9223372036854775807";

/// Every topic setting, in alphabetical order.
pub const SETTINGS: &[Setting] = &[
    noted(archive::INTERVAL_MS, "600000", Values::Long(100))
        .effect(Effect::Archive)
        .doc("The longest time that a committed record waits for its upload. Shorter times cost more requests to the bucket.")
        .kafka(InKafka::Absent)
        .not_mirrored(),
    parsed(
        "catch.up.bytes.per.second",
        |c, v| {
            parse_or_unlimited(v, limits::CATCH_UP_BYTES_PER_SECOND_MIN, LONG_MAX)
                .map(|n| c.catch_up_bytes_per_second = n)
        },
        |c| c.catch_up_bytes_per_second.map_or("-1".into(), |n| n.to_string()),
    )
    .doc("The highest rate at which a replica that is not in sync copies a partition; -1 is no limit. At a rate below \
          that of the producers, the replica never gets in sync.")
    .not_mirrored(),
    parsed(
        "cleanup.policy",
        |c, v| {
            c.cleanup = CleanupPolicy::parse(v).ok_or("delete, compact or compact,delete")?;
            Ok(())
        },
        |c| match c.cleanup {
            CleanupPolicy::Delete => "delete".into(),
            CleanupPolicy::Compact => "compact".into(),
            CleanupPolicy::CompactAndDelete => "compact,delete".into(),
        },
    )
    .doc("delete: retention deletes segments by age and size. compact: only the last record of each key is kept, and \
          records without a key. compact,delete: both. Compaction rewrites segments.")
    .in_kafka(Values::AnyOf(&["compact", "delete"]), "log.cleanup.policy"),
    noted("compression.gzip.level", "-1", Values::Int(-1, 9)),
    noted("compression.lz4.level", "9", Values::Int(1, 17)),
    noted("compression.type", "producer", Values::OneOf(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"])),
    noted("compression.zstd.level", "3", Values::Int(-131_072, 22)),
    noted(dead_letter::ORIGINS_SETTING, "", Values::Text)
        .effect(Effect::Always)
        .doc("The topics whose records this topic's dead letters have. Only a user who may read all of them can read this topic. \
              The brokers maintain the list in the dead-letter topics that they create. No change can remove a topic from it.")
        .kafka(InKafka::Absent),
    noted(crate::retry::GROUP_SETTING, "", Values::Text)
        .effect(Effect::Always)
        .doc("The group whose retries this topic has. The brokers set it when they create the topic, and it cannot be changed.")
        .kafka(InKafka::Absent),
    parsed(
        "delete.retention.ms",
        |c, v| parse_in_range(v, 0, LONG_MAX).map(|n| c.delete_retention = Duration::from_millis(n)),
        |c| c.delete_retention.as_millis().to_string(),
    )
    .doc("How long a tombstone (a record without a value) is kept after its first compaction. A consumer that starts at \
          the beginning must reach the end within this time, or it can miss deletions. A tombstone also stays until every \
          in-sync replica has compacted past it.")
    .in_kafka(Values::Long(0), "log.cleaner.delete.retention.ms")
    .effect(Effect::CompactionDelay),
    noted(DELETION_PROTECTION, "false", Values::Flag)
        .effect(Effect::Always)
        .doc(DELETION_PROTECTION_DOC)
        .kafka(InKafka::Absent),
    noted(dead_letter::TOPIC_SETTING, "false", Values::Flag)
        .effect(Effect::Always)
        .doc("Groups may write dead letters here."),
    noted("file.delete.delay.ms", "60000", Values::Long(0)),
    noted("flush.messages", LONG_MAX_TEXT, Values::Long(1)).not_mirrored(),
    noted("flush.ms", LONG_MAX_TEXT, Values::Long(0)).not_mirrored(),
    noted(THROTTLED_FOLLOWERS, "", Values::Replicas)
        .effect(Effect::Throttle)
        .doc("The replicas to which the brokers' throttle rates apply.")
        .not_mirrored(),
    noted("index.interval.bytes", "4096", Values::Int(0, i32::MAX)),
    noted("internal.segment.bytes", "0", Values::Int(i32::MIN, i32::MAX))
        .kafka(InKafka::Hidden)
        .not_mirrored(),
    parsed(
        KEY_INDEX,
        |c, v| parse_flag(v).map(|is_on| c.has_key_index = is_on),
        |c| c.has_key_index.to_string(),
    )
    .doc("true: each replica keeps an index by key, for reading one key and for appends with a condition on a key. It \
          costs disk space and some work for each record. Partitions cannot be added while it is on. A topic that is \
          created with it inherits no retention, so that each key's history stays whole."),
    noted(KEY_PARTITIONER, "auto", Values::OneOf(&["auto", "murmur2", "crc32", "fnv1a"]))
        .effect(Effect::Always)
        .doc("The hash by which the commands and the Rust client choose a key's partition. auto: the one that fits all of the \
              topic's keys. Reads by key do not depend on this setting.")
        .kafka(InKafka::Absent),
    noted(LEADER_ACKS, "false", Values::Flag)
        .effect(Effect::Always)
        .doc("true: the leader acknowledges Kafka's acks=1 without waiting for the followers, so a failover can lose \
              acknowledged records. false: acks=1 is answered as acks=all is.")
        .kafka(InKafka::Absent),
    noted(THROTTLED_LEADERS, "", Values::Replicas)
        .effect(Effect::Throttle)
        .doc("The replicas to which the brokers' throttle rates apply.")
        .not_mirrored(),
    noted(archive::LOCAL_RETENTION_BYTES, "-2", Values::Long(-2))
        .effect(Effect::Archive)
        .doc("Archived segments leave the disk when a partition exceeds this size there; -2 is retention.bytes.")
        .not_mirrored(),
    noted(archive::LOCAL_RETENTION_MS, "-2", Values::Long(-2))
        .effect(Effect::Archive)
        .doc("An archived segment leaves the disk this long after the append of its newest record; -2 is retention.ms.")
        .not_mirrored(),
    parsed(
        "max.compaction.lag.ms",
        |c, v| {
            parse_or_unlimited(v, 1, LONG_MAX).map(|n| c.compaction_lag_max = n.map(Duration::from_millis))
        },
        |c| c.compaction_lag_max.map_or("-1".into(), |d| d.as_millis().to_string()),
    )
    .doc("A record is due for compaction this long after its append, whatever the dirty ratio; -1 is no limit.")
    .in_kafka(Values::Long(1), "log.cleaner.max.compaction.lag.ms"),
    noted("max.decompressed.message.bytes", "2147483639", Values::Int(1, 2_147_483_639)),
    parsed(
        "max.message.bytes",
        |c, v| {
            parse_in_range(v, MESSAGE_BYTES_MIN, limits::BATCH_BYTES_MAX as u64)
                .map(|n| c.message_bytes_max = n as usize)
        },
        |c| c.message_bytes_max.to_string(),
    )
    .doc("The largest batch that the topic accepts, after compression. Larger batches cost memory in every client.")
    .in_kafka(Values::Int(0, i32::MAX), "message.max.bytes")
    .clamped(MESSAGE_BYTES_MIN as i64, limits::BATCH_BYTES_MAX as i64),
    noted("message.downconversion.enable", "true", Values::Flag)
        .kafka(InKafka::BeforeVersion4)
        .not_mirrored(),
    noted("message.format.version", "3.0-IV1", Values::Text).kafka(InKafka::BeforeVersion4).not_mirrored(),
    noted(TIMESTAMP_AFTER_MAX, "3600000", Values::Long(0))
        .effect(Effect::Always)
        .doc("A batch is refused if a record's timestamp is more than this after the broker's clock. It does not apply with \
              LogAppendTime, or to mirrored and restored records.")
        .kafka_default("log.message.timestamp.after.max.ms"),
    noted(TIMESTAMP_BEFORE_MAX, LONG_MAX_TEXT, Values::Long(0))
        .effect(Effect::Always)
        .doc("The same for a timestamp before the broker's clock.")
        .kafka_default("log.message.timestamp.before.max.ms"),
    noted(TIMESTAMP_DIFFERENCE_MAX, LONG_MAX_TEXT, Values::Long(0)).kafka(InKafka::BeforeVersion4),
    parsed(
        "message.timestamp.type",
        |c, v| {
            c.timestamp_type = match v {
                "CreateTime" => MessageTimestampType::CreateTime,
                "LogAppendTime" => MessageTimestampType::LogAppendTime,
                _ => return Err("CreateTime or LogAppendTime".into()),
            };
            Ok(())
        },
        |c| format!("{:?}", c.timestamp_type),
    )
    .doc("CreateTime keeps the producer's timestamps. LogAppendTime replaces them with the time of the append.")
    .in_kafka(Values::OneOf(&["CreateTime", "LogAppendTime"]), "log.message.timestamp.type"),
    parsed(
        "min.cleanable.dirty.ratio",
        |c, v| parse_ratio(v).map(|millionths| c.dirty_millionths_min = millionths),
        |c| (f64::from(c.dirty_millionths_min) / f64::from(MILLION)).to_string(),
    )
    .doc("A partition is compacted once this fraction of it has not been compacted yet. Lower values cost more I/O.")
    .in_kafka(Values::Ratio, "log.cleaner.min.cleanable.ratio"),
    parsed(
        "min.compaction.lag.ms",
        |c, v| parse_in_range(v, 0, LONG_MAX).map(|n| c.compaction_lag_min = Duration::from_millis(n)),
        |c| c.compaction_lag_min.as_millis().to_string(),
    )
    .doc("A record is not compacted until this long after its append.")
    .in_kafka(Values::Long(0), "log.cleaner.min.compaction.lag.ms")
    .effect(Effect::CompactionDelay),
    parsed(
        "min.insync.replicas",
        |c, v| {
            parse_in_range(v, 1, limits::REPLICAS_MAX as u64).map(|n| c.min_insync_replicas = n as u32)
        },
        |c| c.min_insync_replicas.to_string(),
    )
    .doc("With fewer in-sync replicas than this, a partition refuses records with acks=all, and its high watermark stops.")
    .in_kafka(Values::Int(1, i32::MAX), "min.insync.replicas")
    .not_mirrored(),
    noted("preallocate", "false", Values::Flag),
    noted("remote.copy.lag.bytes", "-1", Values::Long(-1)).not_mirrored(),
    noted("remote.copy.lag.ms", "0", Values::Long(-1)).not_mirrored(),
    noted(archive::COPY_DISABLE, "false", Values::Flag)
        .effect(Effect::Archive)
        .doc("true: uploads stop. Archived records stay readable until retention deletes them.")
        .not_mirrored(),
    noted(archive::DELETE_ON_DISABLE, "false", Values::Flag)
        .effect(Effect::Archive)
        .doc("true: remote.storage.enable can be turned off, which deletes the topic's records from the archive.")
        .not_mirrored(),
    noted(archive::ENABLE, "false", Values::Flag)
        .effect(Effect::Archive)
        .doc("true: committed records are uploaded to the archive, and retention.ms and retention.bytes apply to them there.")
        .not_mirrored(),
    parsed(
        "retention.bytes",
        |c, v| parse_or_unlimited(v, 0, LONG_MAX).map(|n| c.retention_bytes = n),
        |c| c.retention_bytes.map_or("-1".into(), |n| n.to_string()),
    )
    .doc("The oldest records of a partition are deleted when it exceeds this size by a tenth; -1 is no limit.")
    .in_kafka(Values::Long(i64::MIN), "log.retention.bytes")
    .clamped(-1, i64::MAX)
    .effect(Effect::RetentionLimit),
    parsed(
        "retention.ms",
        |c, v| parse_or_unlimited(v, 0, LONG_MAX).map(|n| c.retention = n.map(Duration::from_millis)),
        |c| c.retention.map_or("-1".into(), |d| d.as_millis().to_string()),
    )
    .doc("A record is deleted this long after its append, or up to a tenth later; -1 keeps it forever.")
    .in_kafka(Values::Long(-1), "log.retention.ms")
    .effect(Effect::RetentionLimit),
    parsed(
        "segment.bytes",
        |c, v| {
            parse_in_range(v, limits::SEGMENT_BYTES_MIN, limits::SEGMENT_BYTES_MAX)
                .map(|n| c.segment_bytes = n)
        },
        |c| c.segment_bytes.to_string(),
    )
    .doc("The size at which a segment is sealed. With the default, segments are also limited to a tenth of retention.bytes.")
    .in_kafka(Values::Int(14, i32::MAX), "log.segment.bytes")
    .clamped(limits::SEGMENT_BYTES_MIN as i64, limits::SEGMENT_BYTES_MAX as i64),
    noted("segment.index.bytes", "10485760", Values::Int(4, i32::MAX)),
    noted("segment.jitter.ms", "0", Values::Long(0)),
    parsed(
        "segment.ms",
        |c, v| {
            parse_in_range(v, SEGMENT_MS_MIN, LONG_MAX).map(|n| c.segment_age = Duration::from_millis(n))
        },
        |c| c.segment_age.as_millis().to_string(),
    )
    .doc("The age at which a segment is sealed even if it is not full. With the default, it is sealed earlier if retention.ms needs that.")
    .in_kafka(Values::Long(1), "log.roll.ms")
    .clamped(SEGMENT_MS_MIN as i64, i64::MAX),
    parsed(
        "sync",
        |c, v| {
            c.sync = match v {
                "always" => Sync::Always,
                "interval" => Sync::Interval,
                _ => return Err("always or interval".into()),
            };
            Ok(())
        },
        |c| format!("{:?}", c.sync).to_lowercase(),
    )
    .doc("always: records are acknowledged once they are on disk. interval: once they are in the page cache. That is \
          faster, and a power loss takes the last sync.interval.ms, or more if producers outrun the disk. \
          If all in-sync replicas of a partition crash, it stays offline until an unclean election.")
    .not_mirrored(),
    parsed(
        "sync.interval.ms",
        |c, v| parse_in_range(v, 1, 3_600_000).map(|n| c.sync_interval = Duration::from_millis(n)),
        |c| c.sync_interval.as_millis().to_string(),
    )
    .doc("The time between syncs with sync=interval.")
    .not_mirrored(),
    parsed(
        "unclean.leader.election.enable",
        |c, v| parse_flag(v).map(|is_on| c.is_unclean_election_enabled = is_on),
        |c| c.is_unclean_election_enabled.to_string(),
    )
    .doc("true: if no replica with every acknowledged record is available, another one is elected. Records can be lost.")
    .in_kafka(Values::Flag, "unclean.leader.election.enable"),
];
