//! Broker settings under Kafka's names. They are read-only through Kafka's protocol.

use quire_engine::controller::{Image, TopicDefaults};
use quire_protocol::topic_config::TopicConfig;
use quire_protocol::{BrokerId, limits};

use super::entry::{self, ConfigEntry, ConfigType, SOURCE_CLUSTER, SOURCE_DEFAULT, SOURCE_FILE};
use crate::config::Settings;
use crate::listeners::kafka::client::Client;
use crate::listeners::kafka::errors::{self, Failure};

/// Defaults for new topics: Kafka's name, and ours.
const TOPIC_DEFAULT_NAMES: &[(&str, &str)] = &[
    ("default.replication.factor", TopicDefaults::REPLICAS),
    ("log.cleaner.delete.retention.ms", "delete.retention.ms"),
    ("log.cleaner.max.compaction.lag.ms", "max.compaction.lag.ms"),
    ("log.cleaner.min.cleanable.ratio", "min.cleanable.dirty.ratio"),
    ("log.cleaner.min.compaction.lag.ms", "min.compaction.lag.ms"),
    ("log.cleanup.policy", "cleanup.policy"),
    ("log.message.timestamp.type", "message.timestamp.type"),
    ("log.retention.bytes", "retention.bytes"),
    ("log.retention.ms", "retention.ms"),
    ("log.roll.ms", "segment.ms"),
    ("log.segment.bytes", "segment.bytes"),
    ("message.max.bytes", "max.message.bytes"),
    ("min.insync.replicas", "min.insync.replicas"),
    ("num.partitions", TopicDefaults::PARTITIONS),
    ("unclean.leader.election.enable", "unclean.leader.election.enable"),
];

/// An option of `quire.toml`: Kafka's name, our name, its type, and a getter for its value.
type FileOption = (&'static str, &'static str, ConfigType, fn(&Settings) -> String);

const FILE_OPTIONS: &[FileOption] = &[
    ("auto.create.topics.enable", "kafka.auto_create_topics", ConfigType::Flag, |settings| {
        settings.kafka.auto_create_topics.to_string()
    }),
    ("broker.rack", "broker.rack", ConfigType::Text, |settings| settings.broker.rack.clone()),
    ("group.initial.rebalance.delay.ms", "kafka.group_delay_ms", ConfigType::Int, |settings| {
        settings.kafka.group_delay.as_millis().to_string()
    }),
    ("max.connections", "kafka.connections_max", ConfigType::Int, |settings| {
        settings.kafka.connections_max.to_string()
    }),
    ("replica.lag.time.max.ms", "cluster.replica_lag_ms", ConfigType::Long, |settings| {
        settings.cluster.replica_lag.as_millis().to_string()
    }),
];

/// Returns this broker's settings or, for the empty name, those set for the whole cluster.
pub(super) fn broker_entries(
    client: &Client,
    image: &Image,
    name: &str,
) -> Result<Vec<ConfigEntry>, Failure> {
    let context = &client.caller.context;
    let (own, mut entries) = (context.identity.broker, topic_default_entries(image, &context.settings));
    if name.is_empty() {
        entries.retain(|entry| entry.source == SOURCE_CLUSTER);
    } else if name == own.to_string() {
        let built_in = Settings::defaults("data");
        entries.extend(FILE_OPTIONS.iter().map(|(name, _, kind, value)| {
            let source =
                if value(&context.settings) == value(&built_in) { SOURCE_DEFAULT } else { SOURCE_FILE };
            new_entry(name, value(&context.settings), *kind, source, "An option of quire.toml.")
        }));
        entries.extend(read_only_entries(own));
    } else {
        return Err(Failure::new(
            errors::INVALID_REQUEST,
            format!("this is broker {own}: each broker describes itself"),
        ));
    }
    entries.sort_by_key(|entry| entry.name);
    Ok(entries)
}

/// Returns the error for an attempt to alter a broker setting. It says where the setting can be changed.
pub(super) fn alter_rejection(name: &str) -> Failure {
    let message = if let Some((_, ours)) = TOPIC_DEFAULT_NAMES.iter().find(|(theirs, _)| *theirs == name) {
        format!("{name} cannot be changed here; use: quire cluster defaults --set {ours}=VALUE")
    } else if let Some((_, ours, ..)) = FILE_OPTIONS.iter().find(|(theirs, ..)| *theirs == name) {
        format!("{name} cannot be changed here; set {ours} in quire.toml")
    } else {
        "brokers are configured in quire.toml, and defaults for topics with 'quire cluster defaults'"
            .to_owned()
    };
    Failure::new(errors::INVALID_CONFIG, message)
}

fn topic_default_entries(image: &Image, settings: &Settings) -> Vec<ConfigEntry> {
    let defaults = image.topic_defaults();
    let is_set = |name: &str| defaults.0.contains_key(name);
    let replicas = defaults.replicas(image.brokers().len());
    let partitions = defaults.partitions().unwrap_or(settings.kafka.default_partitions);
    let settings = TopicConfig::with_overrides(&defaults.of_new_topic(replicas)).unwrap_or_default();
    let mut entries = entry::effective_entries(&settings, SOURCE_CLUSTER, is_set);
    for (name, count) in [(TopicDefaults::PARTITIONS, partitions), (TopicDefaults::REPLICAS, replicas)] {
        let source = if is_set(name) { SOURCE_CLUSTER } else { SOURCE_DEFAULT };
        entries.push(new_entry(
            name,
            count.to_string(),
            ConfigType::Int,
            source,
            "For topics that are created without a count.",
        ));
    }
    let renamed = |entry: ConfigEntry| {
        TOPIC_DEFAULT_NAMES
            .iter()
            .find(|(_, ours)| *ours == entry.name)
            .map(|(name, _)| ConfigEntry { name, ..entry })
    };
    entries.into_iter().filter_map(renamed).collect()
}

fn read_only_entries(own: BrokerId) -> impl Iterator<Item = ConfigEntry> {
    let all = [
        ("broker.id", own.to_string(), ConfigType::Int),
        ("compression.type", "producer".to_owned(), ConfigType::Text),
        ("connections.max.idle.ms", limits::KAFKA_IDLE_TIME_MAX.as_millis().to_string(), ConfigType::Long),
        ("delete.topic.enable", true.to_string(), ConfigType::Flag),
        ("group.max.session.timeout.ms", limits::GROUP_SESSION_MAX.as_millis().to_string(), ConfigType::Int),
        ("group.min.session.timeout.ms", limits::GROUP_SESSION_MIN.as_millis().to_string(), ConfigType::Int),
        ("node.id", own.to_string(), ConfigType::Int),
        ("offset.metadata.max.bytes", limits::COMMIT_METADATA_BYTES_MAX.to_string(), ConfigType::Int),
        ("offsets.topic.num.partitions", limits::OFFSETS_PARTITIONS.to_string(), ConfigType::Int),
    ];
    all.into_iter()
        .map(|(name, value, kind)| new_entry(name, value, kind, SOURCE_DEFAULT, "It cannot be changed."))
}

fn new_entry(
    name: &'static str,
    value: String,
    kind: ConfigType,
    source: i8,
    doc: &'static str,
) -> ConfigEntry {
    ConfigEntry { name, value, source, kind, doc, overridden: None }
}
