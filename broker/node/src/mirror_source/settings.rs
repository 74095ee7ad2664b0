//! Translates the effective settings of a source topic into those of its mirror.
//!
//! Every setting that has an effect is stored, because the clusters' defaults differ. A default of the source is stored as inherited.
//! A setting that the source lacks gets the value that behaves as such a source does.
//! Settings about the source's own brokers, such as replicas, throttles and syncing, are left out.

use std::collections::{BTreeMap, BTreeSet};

use quire_engine::mirror::SourceLog;
use quire_engine::mirror::settings::{CLEANUP_POLICY as POLICY, compacts};
use quire_protocol::CollectBTree;
use quire_protocol::topic_config::values::Values;
use quire_protocol::topic_config::{
    self, KEY_INDEX, Setting, TIMESTAMP_DIFFERENCE_MAX, TIMESTAMP_LIMITS, find_noted, kafka,
};

use super::SourceTopicSettings;

const RETENTION_MS: &str = "retention.ms";
const LAG_MAX: &str = "max.compaction.lag.ms";
const UNLIMITED: &str = "-1";
/// Redpanda's longest time, which means no limit.
const FOREVER_MS: i64 = i64::MAX / 1_000_000;
/// The behaviour of a source that lacks these settings. For example, Kafka has [`LAG_MAX`] only from 2.3 on.
const WITHOUT_SETTING: [(&str, &str); 6] = [
    ("delete.retention.ms", "9223372036854775807"),
    (LAG_MAX, UNLIMITED),
    ("message.timestamp.type", "CreateTime"),
    ("min.compaction.lag.ms", "0"),
    ("retention.bytes", UNLIMITED),
    ("unclean.leader.election.enable", "false"),
];
/// The most characters of a source's value that a note repeats.
const SHOWN_CHARS_MAX: usize = 64;

/// The settings of a mirrored topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopiedSettings {
    /// The settings to create the topic with, spelled as Quire describes them. The controller accepts them.
    pub settings: BTreeMap<String, String>,
    /// One sentence for each setting that behaves differently on the mirror. The sentences do not name the topic.
    pub notes: Vec<String>,
}

/// Translates a topic's effective settings, as DescribeConfigs returns them.
pub fn copy_settings(source: &BTreeMap<String, String>) -> CopiedSettings {
    let mut copied = CopiedSettings::default();
    for (name, value) in source {
        copied.add(name, value.trim());
    }
    copied.set("sync", "always");
    for name in TIMESTAMP_LIMITS {
        copied.set(name, &effective_timestamp_limit(source, name).to_string());
    }
    for (name, value) in WITHOUT_SETTING {
        copied.settings.entry(name.to_owned()).or_insert_with(|| value.to_owned());
    }

    let keeps_everything = source.get(POLICY).is_some_and(|policy| matches!(policy.trim(), "" | "none"));
    // A default must not delete records that the source keeps.
    if keeps_everything || !copied.settings.contains_key(POLICY) {
        copied.set(POLICY, "delete");
        copied.set(RETENTION_MS, UNLIMITED);
        copied.set("retention.bytes", UNLIMITED);
        copied
            .notes
            .push(format!("{POLICY} is neither delete nor compact, so the mirror keeps every record"));
    } else if !copied.settings.contains_key(RETENTION_MS) {
        copied.set(RETENTION_MS, UNLIMITED);
        copied.notes.push(format!("the source reports no valid {RETENTION_MS}, so the mirror has no limit"));
    }
    let number = |name: &str| copied.settings.get(name).and_then(|value| value.parse::<u64>().ok());
    if let Some((min, max)) = number("min.compaction.lag.ms").zip(number(LAG_MAX))
        && max < min
    {
        copied.set(LAG_MAX, &min.to_string());
        copied.note(LAG_MAX, &max.to_string(), &format!("becomes {min}, the value of min.compaction.lag.ms"));
    }
    copied
}

/// Returns the limit on timestamps that the source enforces in one direction (ms).
///
/// Kafka up to 3.5 has one limit for both directions. From 3.6 to 3.9, that limit applies to a direction whose own is unlimited.
fn effective_timestamp_limit(source: &BTreeMap<String, String>, name: &str) -> i64 {
    let limit =
        |name: &str| source.get(name)?.trim().parse::<i64>().ok().filter(|ms| (0..FOREVER_MS).contains(ms));
    // Only Quire has `sync`. It describes Kafka 3's limit, and does not enforce it.
    let common = if source.contains_key("sync") { None } else { limit(TIMESTAMP_DIFFERENCE_MAX) };
    limit(name).or(common).unwrap_or(i64::MAX)
}

/// Concludes from a topic's effective settings how the source keeps its logs.
///
/// Only Apache Kafka's own settings prove that a log has no tiered part, because other products name theirs differently, or hide them.
pub fn describe_source_log(source: &BTreeMap<String, String>) -> SourceLog {
    let is_kafkas = |name: &String| {
        kafka::values(name).is_some() || name.starts_with("remote.") || name.starts_with("local.")
    };
    let is_tiered = source.get("remote.storage.enable").is_some_and(|it| !it.eq_ignore_ascii_case("false"));
    SourceLog {
        is_compacted: compacts(source),
        is_local: source.contains_key("segment.index.bytes") && source.keys().all(is_kafkas) && !is_tiered,
    }
}

impl CopiedSettings {
    /// Returns the settings that were not set on the source's topic.
    pub fn inherited(&self, source: &SourceTopicSettings) -> BTreeSet<String> {
        self.settings.keys().filter(|name| !source.own.contains(*name)).cloned().collect_set()
    }

    fn add(&mut self, name: &str, value: &str) {
        if let Some(consequence) = lost_behaviour(name, value) {
            self.note(name, value, &format!("does not carry over: {consequence}"));
        }
        let Some(key) = topic_config::find(name).filter(|setting| setting.is_mirrored) else { return };
        if key.is_noted() {
            // Programs read these back.
            if let Some(value) = key.read(value).ok().filter(|value| !is_default(key, value)) {
                self.set(name, &value);
            }
        } else if let Some(values) = kafka::values(name).or((name == KEY_INDEX).then_some(Values::Flag)) {
            self.add_effective(key, value, values);
        }
    }

    fn add_effective(&mut self, key: &Setting, value: &str, values: Values) {
        let name = key.name;
        let wanted = match (name, value.parse::<i64>()) {
            // Redpanda turns a setting off with -1.
            ("delete.retention.ms" | "segment.ms", Ok(..0)) => i64::MAX.to_string(),
            (RETENTION_MS | "retention.bytes", Ok(..0)) | (LAG_MAX, Ok(..0 | FOREVER_MS..)) => {
                UNLIMITED.to_owned()
            }
            (POLICY, _) if matches!(value, "" | "none") => return,
            _ => values.read(value).unwrap_or_else(|| value.to_owned()),
        };
        let nearest = kafka::nearest_effect(name, &wanted, 1);
        let Ok(described) = key.read(&nearest) else {
            return self.note(name, value, "is left out: Quire does not accept this value");
        };
        if nearest != wanted {
            self.note(name, value, &format!("becomes {described}, the nearest value that Quire accepts"));
        }
        self.set(name, &described);
    }

    fn set(&mut self, name: &str, value: &str) {
        self.settings.insert(name.to_owned(), value.to_owned());
    }

    fn note(&mut self, name: &str, value: &str, outcome: &str) {
        let value: String = value.chars().take(SHOWN_CHARS_MAX).collect();
        self.notes.push(format!("{name}={} {outcome}", value.escape_debug()));
    }
}

fn is_default(key: &Setting, value: &str) -> bool {
    let is_unlimited = |value: &str| value.parse().is_ok_and(|ms: i64| ms >= FOREVER_MS);
    value == key.default_value() || (is_unlimited(value) && is_unlimited(&key.default_value()))
}

/// Explains a setting that clients or operators rely on, and that has no effect on the mirror.
fn lost_behaviour(name: &str, value: &str) -> Option<&'static str> {
    let is_on = value.eq_ignore_ascii_case("true");
    let is_changed = find_noted(name).is_some_and(|key| !is_default(key, value));
    let (matters, consequence) = match name {
        "sync" => (value != "always", "mirrored topics have sync=always"),
        "min.insync.replicas" => {
            (value.parse().is_ok_and(|min: u32| min > 2), "the topic gets this cluster's default")
        }
        "compression.type" => (is_changed, "Quire stores new batches as their producers compressed them"),
        "max.decompressed.message.bytes" => (is_changed, "Quire has one limit for all topics"),
        "message.format.version" => (
            ["0.8", "0.9", "0.10"].iter().any(|old| value.starts_with(old)),
            "a partition halts at its first message in a format from before Kafka 0.11",
        ),
        "remote.storage.enable" | "confluent.tier.enable" | "redpanda.remote.write" => (
            is_on,
            "the brokers' disks must hold the whole topic, including its tiered part, unless it is archived here",
        ),
        "confluent.key.schema.validation"
        | "confluent.value.schema.validation"
        | "redpanda.key.schema.id.validation"
        | "redpanda.value.schema.id.validation" => (is_on, "Quire's brokers do not check schema ids"),
        "confluent.placement.constraints" | "redpanda.leaders.preference" => {
            (!matches!(value, "" | "none"), "Quire places replicas and leaders by its own rules")
        }
        "redpanda.iceberg.mode" => (value != "disabled", "Quire writes no Iceberg tables"),
        _ => return None,
    };
    matters.then_some(consequence)
}

#[cfg(test)]
mod tests {
    use quire_protocol::rng::SplitMix64;
    use quire_protocol::topic_config::{SETTINGS, TopicConfig, parsed_settings};

    use super::*;

    fn parse(settings: &str) -> BTreeMap<String, String> {
        let pairs = settings.split_whitespace().filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// Both lists of settings are additions to a topic with a day's retention.
    #[track_caller]
    fn assert_copied(source: &str, settings: &str, notes: &[&str]) {
        let base = "cleanup.policy=delete retention.ms=86400000";
        let copied = copy_settings(&parse(&format!("{base} {source}")));
        let absent = format!(
            "delete.retention.ms={0} max.compaction.lag.ms=-1 message.timestamp.after.max.ms={0} message.timestamp.before.max.ms={0} \
             message.timestamp.type=CreateTime min.compaction.lag.ms=0 retention.bytes=-1 unclean.leader.election.enable=false",
            i64::MAX
        );
        assert_eq!(copied.settings, parse(&format!("{base} {absent} sync=always {settings}")));
        assert_eq!(copied.notes, notes);
    }

    #[test]
    fn defaults_of_kafka_and_redpanda_carry_over_without_notes() {
        assert_copied(
            "cleanup.policy=delete,compact compression.type=producer max.compaction.lag.ms=9223372036854775807 \
             max.message.bytes=1048588 message.format.version=2.1-IV2 message.timestamp.after.max.ms=3600000 \
             min.insync.replicas=2 leader.replication.throttled.replicas=0:1 remote.storage.enable=false",
            "cleanup.policy=compact,delete max.compaction.lag.ms=-1 max.message.bytes=1048588 message.timestamp.after.max.ms=3600000",
            &[],
        );
        assert_copied(
            "delete.retention.ms=-1 flush.ms=100 max.compaction.lag.ms=9223372036854 redpanda.iceberg.mode=disabled \
             message.timestamp.before.max.ms=9223372036854 min.cleanable.dirty.ratio=0.2",
            "delete.retention.ms=9223372036854775807 max.compaction.lag.ms=-1 min.cleanable.dirty.ratio=0.2",
            &[],
        );
    }

    #[test]
    fn a_source_that_accepts_any_timestamp_gives_a_mirror_that_does() {
        for unlimited in [FOREVER_MS, i64::MAX] {
            for name in [TIMESTAMP_LIMITS[0], TIMESTAMP_DIFFERENCE_MAX] {
                assert_copied(&format!("{name}={unlimited}"), "", &[]);
            }
        }
    }

    #[test]
    fn the_common_limit_of_kafka_3_applies_where_the_source_enforces_it() {
        let [after, before] = TIMESTAMP_LIMITS;
        let common = format!("{TIMESTAMP_DIFFERENCE_MAX}=5000");
        assert_copied(&common, &format!("{common} {after}=5000 {before}=5000"), &[]);

        let both = format!("{common} {after}=7 {before}={}", i64::MAX);
        assert_copied(&both, &format!("{common} {after}=7 {before}=5000"), &[]);
        assert_copied(&format!("{both} sync=always"), &both, &[]);
    }

    /// A new setting with a cluster's default needs a decision: its value for a source that lacks it, or a place in this list.
    #[test]
    fn a_default_of_this_cluster_changes_no_behaviour_of_a_mirror() {
        let copied = copy_settings(&BTreeMap::new()).settings;
        let with_default = SETTINGS.iter().filter(|key| key.is_mirrored && key.kafka_default_name.is_some());
        let left = with_default.map(|key| key.name).filter(|name| !copied.contains_key(*name));
        // Every source has a largest batch, which cannot be guessed. The others only decide when a broker does its maintenance.
        let expected = ["max.message.bytes", "min.cleanable.dirty.ratio", "segment.bytes", "segment.ms"];
        assert_eq!(Vec::from_iter(left), expected);
    }

    #[test]
    fn changed_behaviour_gets_a_note() {
        assert_copied(
            "compression.type=zstd confluent.value.schema.validation=true segment.ms=100 sync=interval key.index.enable=true",
            "compression.type=zstd segment.ms=1000 key.index.enable=true",
            &[
                "compression.type=zstd does not carry over: Quire stores new batches as their producers compressed them",
                "confluent.value.schema.validation=true does not carry over: Quire's brokers do not check schema ids",
                "segment.ms=100 becomes 1000, the nearest value that Quire accepts",
                "sync=interval does not carry over: mirrored topics have sync=always",
            ],
        );
    }

    #[test]
    fn only_kafkas_own_settings_prove_that_a_log_is_local() {
        for (settings, is_local) in [
            ("segment.index.bytes=10485760", true),
            ("segment.index.bytes=10485760 remote.storage.enable=false local.retention.ms=-2", true),
            ("segment.index.bytes=10485760 remote.storage.enable=true", false),
            ("segment.index.bytes=10485760 confluent.key.schema.validation=false", false),
            ("retention.ms=-1", false),
        ] {
            let found = describe_source_log(&parse(&format!("cleanup.policy=delete,compact {settings}")));
            assert_eq!(found, SourceLog { is_compacted: true, is_local }, "{settings}");
        }
    }

    #[test]
    fn topic_without_cleanup_keeps_every_record() {
        for policy in ["cleanup.policy=", "cleanup.policy=none"] {
            let note = "cleanup.policy is neither delete nor compact, so the mirror keeps every record";
            assert_copied(policy, "retention.ms=-1 retention.bytes=-1", &[note]);
        }
    }

    #[test]
    fn any_source_gives_valid_settings_that_a_second_mirror_keeps() {
        let values = ["", "-2", "-1", "0", "7", "0.5", "4294967296", "NaN", "TRUE", "compact", "\u{1b}"];
        for seed in 0..500 {
            let mut rng = SplitMix64::new(seed);
            let source = parsed_settings().filter_map(|key| {
                values.get(rng.below(16) as usize).map(|value| (key.name.to_owned(), (*value).to_owned()))
            });
            let copied = copy_settings(&source.collect());
            let mut parsed = copied.settings.clone();
            for name in TIMESTAMP_LIMITS {
                let limit = parsed.remove(name).expect("every mirror has both limits");
                assert!(find_noted(name).is_some_and(|key| key.read(&limit).is_ok()), "seed {seed}");
            }
            assert_eq!(TopicConfig::with_overrides(&parsed).and_then(|config| config.check()), Ok(()));
            assert!(!copied.notes.concat().contains(char::is_control), "seed {seed}");
            let again = copy_settings(&copied.settings);
            assert_eq!(again, CopiedSettings { notes: Vec::new(), ..copied }, "seed {seed}");
        }
    }
}
