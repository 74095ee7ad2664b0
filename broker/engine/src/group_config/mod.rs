//! A group's settings, under Kafka's names. The controller stores them by group id, whether or not the group exists.

pub mod keys;
mod offset_reset;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::limits;
use quire_protocol::transaction::IsolationLevel;

use keys::Key;
pub use offset_reset::OffsetReset;

/// The settings that were set for a group, by name.
pub type Overrides = BTreeMap<String, String>;

/// The effective settings of a group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupConfig {
    /// How a share group's records are delivered.
    pub share: ShareConfig,
    /// Applies to the members of a share group.
    pub share_timing: MemberTiming,
    /// Applies to members with `group.protocol=consumer`.
    pub consumer_timing: MemberTiming,
    /// Whether Kafka's consumers get OFFSET_OUT_OF_RANGE for a deleted position, in place of the log start.
    pub fails_at_deleted_offsets: bool,
}

/// How a share group's records are delivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShareConfig {
    /// How long a member holds an acquired record.
    pub lock_duration: Duration,
    /// Most deliveries of one record.
    pub delivery_limit: u16,
    /// Most records in flight in one partition.
    pub locks_max: u32,
    /// Where a partition without stored state starts.
    pub offset_reset: OffsetReset,
    /// Which records of transactions are delivered.
    pub isolation: IsolationLevel,
    /// Whether members may renew their locks.
    pub can_renew: bool,
    /// The topic for dead letters. It need not exist.
    pub dead_letter_topic: Option<Arc<str>>,
    /// Whether a dead letter has the record's key and value.
    pub copies_record: bool,
}

/// The timeouts of members whose requests have no fields for them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberTiming {
    /// A member without a heartbeat for this long is removed.
    pub session: Duration,
    /// The interval between heartbeats. It is shorter than the session.
    pub heartbeat: Duration,
}

/// One setting of a group, as clients see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DescribedSetting {
    /// The setting.
    pub key: &'static Key,
    /// The effective value.
    pub value: String,
    /// Whether the value was set for this group.
    pub is_set: bool,
}

impl GroupConfig {
    /// Reads normalized overrides. A value that this release cannot read has its default, so that applying a record never fails.
    pub fn from_overrides(overrides: &Overrides) -> GroupConfig {
        let text = |name: &str| overrides.get(name).map_or("", String::as_str);
        let millis = |name: &str| text(name).parse().ok().map(Duration::from_millis);
        let default = ShareConfig::default();
        let share = ShareConfig {
            lock_duration: millis(keys::LOCK_DURATION).unwrap_or(default.lock_duration),
            delivery_limit: text(keys::DELIVERY_LIMIT).parse().unwrap_or(default.delivery_limit),
            locks_max: text(keys::LOCKS_MAX).parse().unwrap_or(default.locks_max),
            offset_reset: OffsetReset::parse(text(keys::OFFSET_RESET)).unwrap_or(default.offset_reset),
            isolation: match text(keys::ISOLATION) {
                "read_committed" => IsolationLevel::ReadCommitted,
                _ => IsolationLevel::ReadUncommitted,
            },
            can_renew: text(keys::RENEW).parse().unwrap_or(default.can_renew),
            dead_letter_topic: Some(text(keys::DEAD_LETTER_TOPIC))
                .filter(|name| !name.is_empty())
                .map(Arc::from),
            copies_record: text(keys::COPY_RECORD).parse().unwrap_or(default.copies_record),
        };
        GroupConfig {
            share,
            fails_at_deleted_offsets: text(keys::DELETED_OFFSET_RESET) == "none",
            share_timing: MemberTiming::new(millis(keys::SHARE_SESSION), millis(keys::SHARE_HEARTBEAT)),
            consumer_timing: MemberTiming::new(
                millis(keys::CONSUMER_SESSION),
                millis(keys::CONSUMER_HEARTBEAT),
            ),
        }
    }
}

impl Default for ShareConfig {
    fn default() -> ShareConfig {
        ShareConfig {
            lock_duration: Duration::from_secs(30),
            delivery_limit: 5,
            locks_max: 2000,
            offset_reset: OffsetReset::Latest,
            isolation: IsolationLevel::ReadUncommitted,
            can_renew: true,
            dead_letter_topic: None,
            copies_record: false,
        }
    }
}

impl MemberTiming {
    fn new(session: Option<Duration>, heartbeat: Option<Duration>) -> MemberTiming {
        let session = session.unwrap_or(limits::GROUP_CONSUMER_SESSION);
        MemberTiming {
            session,
            heartbeat: heartbeat.unwrap_or(limits::GROUP_HEARTBEAT_INTERVAL.min(session / 3)),
        }
    }
}

impl Default for MemberTiming {
    fn default() -> MemberTiming {
        MemberTiming::new(None, None)
    }
}

/// Returns every setting of a group with these overrides, sorted by name.
pub fn describe(overrides: &Overrides) -> Vec<DescribedSetting> {
    let config = GroupConfig::from_overrides(overrides);
    let settings = keys::KEYS.iter().map(|key| {
        let value = match key.name {
            keys::SHARE_HEARTBEAT => config.share_timing.heartbeat.as_millis().to_string(),
            keys::CONSUMER_HEARTBEAT => config.consumer_timing.heartbeat.as_millis().to_string(),
            name => overrides.get(name).map_or(key.default, String::as_str).to_owned(),
        };
        DescribedSetting { key, value, is_set: overrides.contains_key(key.name) }
    });
    settings.collect()
}

/// Checks the rule that concerns several settings: each heartbeat interval is shorter than its session.
///
/// # Errors
/// If an interval is too long. The message names both settings.
pub fn check_timing(overrides: &Overrides) -> Result<(), String> {
    let settings = describe(overrides);
    let millis = |name: &str| {
        settings.iter().find(|it| it.key.name == name).and_then(|it| it.value.parse().ok()).unwrap_or(0u64)
    };
    for (session, heartbeat) in [
        (keys::CONSUMER_SESSION, keys::CONSUMER_HEARTBEAT),
        (keys::SHARE_SESSION, keys::SHARE_HEARTBEAT),
        (keys::STREAMS_SESSION, keys::STREAMS_HEARTBEAT),
    ] {
        let (session_ms, heartbeat_ms) = (millis(session), millis(heartbeat));
        if session_ms <= heartbeat_ms {
            return Err(format!(
                "{session} = {session_ms} must be greater than {heartbeat} = {heartbeat_ms}"
            ));
        }
    }
    Ok(())
}
