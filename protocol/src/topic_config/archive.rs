//! The topic settings of the archive. They take effect once the cluster's archive is enabled.

use std::collections::BTreeMap;

use super::{Effect, find};

/// Whether the topic is archived.
pub const ENABLE: &str = "remote.storage.enable";
/// Stops uploads, and keeps the archived records.
pub const COPY_DISABLE: &str = "remote.log.copy.disable";
/// Allows [`ENABLE`] to be turned off, which deletes the archived records.
pub const DELETE_ON_DISABLE: &str = "remote.log.delete.on.disable";
/// The age up to which archived records stay on disk.
pub const LOCAL_RETENTION_MS: &str = "local.retention.ms";
/// The size up to which archived records stay on disk.
pub const LOCAL_RETENTION_BYTES: &str = "local.retention.bytes";
/// The longest wait of a record for its upload. Kafka does not have this setting.
pub const INTERVAL_MS: &str = "archive.interval.ms";

/// Whether this is a setting of the archive.
pub fn is_setting(name: &str) -> bool {
    find(name).is_some_and(|setting| setting.effect == Effect::Archive)
}

/// Whether a flag is set among stored settings.
pub fn is_on(settings: &BTreeMap<String, String>, name: &str) -> bool {
    settings.get(name).is_some_and(|value| value == "true")
}

/// Returns a number among stored settings, or else its default; `None` if it is negative.
pub fn number(settings: &BTreeMap<String, String>, name: &str) -> Option<u64> {
    match settings.get(name) {
        Some(value) => value.parse().ok(),
        None => find(name)?.default_value().parse().ok(),
    }
}
