//! Broker settings under Kafka's names. Clients can change the defaults for new topics, and the throttle rates.

use quire_engine::controller::image::throttles::{FOLLOWER_RATE, LEADER_RATE, RATE_NAMES};
use quire_engine::controller::{Image, TopicDefaults};
use quire_handlers::broker_config::AlterBrokerConfig;
use quire_node::config::Config;
use quire_protocol::topic_config::values::Values;
use quire_protocol::topic_config::{SETTINGS, TopicConfig, kafka};
use quire_protocol::{BrokerId, CollectBTree, command, limits};

use super::entry::{
    self, ConfigEntry, ConfigType, SOURCE_BROKER, SOURCE_CLUSTER, SOURCE_DEFAULT, SOURCE_FILE,
};
use crate::client::Client;
use crate::errors::{self, Failure};

/// An option of `quire.toml`: Kafka's name, our name, its type, and a getter for its value.
type FileOption = (&'static str, &'static str, ConfigType, fn(&Config) -> String);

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
    // Kafka lists a rate only while it is set, and tools treat a listed rate as a throttle.
    let rates = throttle_entries(image, (!name.is_empty()).then_some(own));
    entries.extend(rates.into_iter().filter(|entry| entry.source != SOURCE_DEFAULT));

    if name.is_empty() {
        entries.retain(|entry| entry.source == SOURCE_CLUSTER);
    } else if name == own.to_string() {
        let built_in = Config::new("data");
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

/// Whether a setting cannot be changed for this broker or, with the empty name, for all.
pub(super) fn is_read_only(broker: &str, name: &str) -> bool {
    !broker.is_empty() && !RATE_NAMES.contains(&name)
}

/// Adds a new value to the changes. The error says where else the setting can be changed.
pub(super) fn set(alter: &mut AlterBrokerConfig, name: &str, value: &str) -> Result<(), Failure> {
    let message = if RATE_NAMES.contains(&name) {
        if let Some(rate) = Values::Long(0).read(value).and_then(|rate| rate.parse().ok()) {
            alter.throttles.set.insert(name.to_owned(), rate);
            return Ok(());
        }
        format!("{name} is a whole number of bytes per second, at least 0")
    } else if let Some(ours) = topic_default_name(name) {
        if alter.throttles.broker.is_none() {
            let value = kafka::read(ours, value).unwrap_or_else(|_| value.trim().to_owned());
            alter.set_defaults.insert(ours.to_owned(), value);
            return Ok(());
        }
        format!(
            "{name} is the same on all brokers; use --entity-default, or: {}",
            command!("cluster defaults --set {}=VALUE", ours)
        )
    } else if let Some((_, ours, ..)) = FILE_OPTIONS.iter().find(|(theirs, ..)| *theirs == name) {
        format!("{name} cannot be changed here; set {ours} in quire.toml")
    } else {
        let name: String = name.chars().take(64).collect();
        let defaults =
            Vec::from_iter(topic_default_names().map(|(theirs, _)| theirs).collect_set()).join(", ");
        format!(
            "{name} cannot be changed here: brokers are configured in quire.toml, except for throttle rates and {defaults}"
        )
    };
    Err(Failure::new(errors::INVALID_CONFIG, message))
}

/// Adds a setting's removal to the changes. A setting that [`set`] rejects has no value to remove.
pub(super) fn unset(alter: &mut AlterBrokerConfig, name: &str) {
    if RATE_NAMES.contains(&name) {
        alter.throttles.unset.push(name.to_owned());
    } else if alter.throttles.broker.is_none() {
        alter.unset_defaults.extend(topic_default_name(name).map(str::to_owned));
    }
}

/// Returns Kafka's name for the default of a topic's setting.
pub(super) fn kafka_default_name(setting: &str) -> Option<&'static str> {
    topic_default_names().find(|(_, ours)| *ours == setting).map(|(theirs, _)| theirs)
}

fn topic_default_name(name: &str) -> Option<&'static str> {
    topic_default_names().find(|(theirs, _)| *theirs == name).map(|(_, ours)| ours)
}

/// Returns the defaults for new topics: Kafka's name, and ours.
fn topic_default_names() -> impl Iterator<Item = (&'static str, &'static str)> {
    let counts = [
        ("default.replication.factor", TopicDefaults::REPLICAS),
        ("num.partitions", TopicDefaults::PARTITIONS),
    ];
    SETTINGS.iter().filter_map(|setting| Some((setting.kafka_default_name?, setting.name))).chain(counts)
}

/// Returns the rates of a broker or, with `None`, the defaults for all.
fn throttle_entries(image: &Image, broker: Option<BrokerId>) -> [ConfigEntry; 3] {
    RATE_NAMES.map(|name| {
        let doc = match name {
            FOLLOWER_RATE => {
                "Bytes per second that the broker receives for throttled replicas that catch up."
            }
            LEADER_RATE => {
                "Bytes per second that the broker sends from throttled replicas to those that catch up."
            }
            _ => "Kept and shown; it has no effect.",
        };
        let mut entry = new_entry(name, i64::MAX.to_string(), ConfigType::Long, SOURCE_DEFAULT, doc);
        if let Some(rate) = image.throttle_rate(None, name) {
            entry.override_value(rate.to_string(), SOURCE_CLUSTER);
        }
        if let Some(rate) = broker.and_then(|id| image.throttle_rate(Some(id), name)) {
            entry.override_value(rate.to_string(), SOURCE_BROKER);
        }
        entry
    })
}

/// Returns the defaults for new topics. One that was set is shown as it was set, although a topic may get fewer replicas.
pub(super) fn topic_default_entries(image: &Image, settings: &Config) -> Vec<ConfigEntry> {
    let defaults = image.topic_defaults();
    let is_set = |name: &str| defaults.0.contains_key(name);
    let replicas = defaults.replicas(image.brokers().len());
    let partitions = defaults.partitions().unwrap_or(settings.kafka.default_partitions);
    let settings = TopicConfig::with_overrides(&defaults.of_new_topic(replicas)).unwrap_or_default();
    let mut entries = entry::effective_entries(&settings, SOURCE_CLUSTER, is_set);
    for mut entry in SETTINGS.iter().filter_map(entry::noted_default_entry) {
        if let Some(value) = defaults.0.get(entry.name) {
            entry.override_value(value.clone(), SOURCE_CLUSTER);
        }
        entries.push(entry);
    }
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
    let renamed = |mut entry: ConfigEntry| {
        if let Some(value) = defaults.0.get(entry.name) {
            entry.value = kafka::describe(entry.name, value);
        }
        kafka_default_name(entry.name).map(|name| ConfigEntry { name, ..entry })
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
        (
            "transaction.max.timeout.ms",
            limits::TRANSACTION_TIMEOUT_MAX.as_millis().to_string(),
            ConfigType::Int,
        ),
        ("transaction.partition.verification.enable", true.to_string(), ConfigType::Flag),
        (
            "transaction.state.log.num.partitions",
            limits::TRANSACTIONS_PARTITIONS.to_string(),
            ConfigType::Int,
        ),
        ("transaction.two.phase.commit.enable", false.to_string(), ConfigType::Flag),
        (
            "transactional.id.expiration.ms",
            limits::TRANSACTIONAL_ID_RETENTION.as_millis().to_string(),
            ConfigType::Int,
        ),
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
    ConfigEntry { name, value, source, kind, doc, overridden: Vec::new() }
}
