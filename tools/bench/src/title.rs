//! A benchmark's one-line title, which lists every setting that affects the result.

use quire_command::output::{counted, thousands};
use quire_protocol::limits;

use super::report::{KafkaBrokers, Scenario, Settings};
use super::{quantity, remark};

/// Returns the title for `settings`.
pub fn format_title(settings: &Settings) -> String {
    let scenario = match settings.scenario {
        Scenario::Produce => "produce",
        Scenario::Consume => "consume",
        Scenario::EndToEnd => "end to end",
        Scenario::Mixed => "mixed",
    };
    let is_produced = settings.scenario != Scenario::Consume;
    let mut parts = shape_parts(settings);
    parts.push(format!("sync {}", settings.sync));
    parts.push(settings.cipher.replace('_', "-"));
    parts.push(format!("batches to {}", quantity::memory(settings.batch_bytes as f64)));
    parts.extend((settings.linger_ms > 0.0).then(|| format!("linger {} ms", settings.linger_ms)));
    parts.extend(settings.topic_config.iter().map(|(key, value)| format!("{key} {value}")));
    parts.extend((settings.compression != "none").then(|| settings.compression.clone()));
    if is_produced {
        parts.push(format!("acks {}", settings.acks));
        parts.extend(in_flight(settings));
        parts.push(match settings.rate {
            Some(rate) if rate < 10.0 => format!("{rate} records/s on schedule"),
            Some(rate) => format!("{} records/s on schedule", thousands(rate.round() as u64)),
            None if settings.p99_ms.is_some() => "highest rate".to_owned(),
            None => "flat out".to_owned(),
        });
        parts.extend(settings.p99_ms.map(|limit| format!("p99 to {}", quantity::latency(limit * 1e3))));
    }
    let length = match (settings.duration_seconds, settings.count) {
        (Some(seconds), _) => format!("{seconds} s"),
        (None, count) => counted(count.unwrap_or(0), "record"),
    };
    parts.push(if settings.repeat > 1 { format!("{} x {length}", settings.repeat) } else { length });
    format!("{scenario}: {}", parts.join(", "))
}

/// Describes the load that a verdict holds for. The number of batches, and with it the latency, depends on all of it.
pub fn format_shape(settings: &Settings) -> String {
    let mut parts = shape_parts(settings);
    parts.extend((settings.keys == 0).then(|| "no keys".to_owned()));
    parts.extend((settings.linger_ms > 0.0).then(|| format!("linger {} ms", settings.linger_ms)));
    parts.extend((settings.compression != "none").then(|| settings.compression.clone()));
    parts.extend((settings.sync == "interval").then(|| "sync interval".to_owned()));
    parts.push(format!("acks {}", settings.acks));
    parts.join(", ")
}

fn shape_parts(settings: &Settings) -> Vec<String> {
    let is_produced = settings.scenario != Scenario::Consume;
    let mut parts = Vec::new();
    parts.extend(settings.brokers.map(|brokers| match settings.kafka {
        None => counted(brokers.into(), "broker"),
        Some(KafkaBrokers::Kafka) => counted(brokers.into(), "Kafka broker"),
        Some(KafkaBrokers::Quire) => {
            format!("{} over Kafka's protocol", counted(brokers.into(), "Quire broker"))
        }
    }));
    parts.extend((settings.brokers_down > 0).then(|| format!("{} more down", settings.brokers_down)));
    parts.extend(is_produced.then(|| counted(u64::from(settings.producers), "producer")));
    parts.extend((settings.consumers > 0).then(|| counted(u64::from(settings.consumers), "consumer")));
    parts.extend(
        (settings.groups > 0).then(|| format!("in each of {}", counted(settings.groups.into(), "group"))),
    );
    let partitions = counted(u64::from(settings.partitions), "partition");
    parts.push(match settings.topics {
        1 => partitions,
        topics => format!("{} of {partitions}", counted(topics.into(), "topic")),
    });
    parts.extend(
        (settings.replicas > 1 || settings.brokers.is_some())
            .then(|| counted(settings.replicas.into(), "replica")),
    );
    parts.push(format!("{} records", format_size(&settings.record_size)));
    parts.extend(settings.values.as_ref().map(|file| format!("values of {file}")));
    parts.extend((settings.keys > 0).then(|| counted(settings.keys, "key")));
    parts
}

/// Describes the in-flight limit, if it affects the latency.
fn in_flight(settings: &Settings) -> Option<String> {
    let memory = || quantity::memory(limits::PRODUCER_MEMORY_BYTES_DEFAULT as f64);
    match settings.in_flight {
        Some(records) => Some(format!("{} in flight", thousands(u64::from(records)))),
        None => remark::includes_queueing(settings).then(|| format!("{} in flight", memory())),
    }
}

/// Formats a fixed size as `1 KiB`, and leaves a distribution as it was given.
pub fn format_size(record_size: &str) -> String {
    record_size.parse().map_or_else(|_| record_size.to_owned(), quantity::memory)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::sample;

    #[test]
    fn title_lists_every_relevant_setting() {
        let mut settings = sample::settings();
        settings.linger_ms = 0.0;
        let plain = format_title(&settings);
        settings = Settings {
            scenario: Scenario::EndToEnd,
            consumers: 2,
            partitions: 16,
            replicas: 3,
            topic_config: BTreeMap::from([("segment.bytes".into(), "1048576".into())]),
            record_size: "100..2000".into(),
            keys: 1000,
            linger_ms: 5.0,
            compression: "zstd".into(),
            in_flight: Some(4096),
            rate: Some(10_000.0),
            duration_seconds: None,
            count: Some(2000),
            repeat: 1,
            ..settings
        };
        let title = format_title(&settings);
        for part in [
            "end to end: ",
            "2 consumers",
            "16 partitions",
            "segment.bytes 1048576",
            "3 replicas",
            "100..2000 records",
            "1,000 keys",
            "linger 5 ms",
            "zstd",
            "4,096 in flight",
            "10,000 records/s on schedule",
            ", 2,000 records",
        ] {
            assert!(title.contains(part), "{part}: {title}");
            assert!(!plain.contains(part), "{part}: {plain}");
        }
        assert!(title.contains("sync always, AES-128-GCM, batches to 256 KiB"), "{title}");
        assert!(plain.contains("acks all, 64 MiB in flight, flat out"), "{plain}");
        let consume = format_title(&Settings { scenario: Scenario::Consume, rate: None, ..settings });
        for part in ["producer", "acks", "flat out", "in flight"] {
            assert!(!consume.contains(part), "{part} decides what was written before: {consume}");
        }
    }
}
