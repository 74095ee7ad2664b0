//! Puts a key into the partition that the topic's own producers choose.

use clap::ValueEnum;
use quire_client::{Client, KeyHash, TopicPartitioner};

use crate::failure::Failure;
use crate::{advice, connect};

/// A partitioner on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum HashArg {
    /// As Java's and Quire's producers do
    Murmur2,
    /// As librdkafka does
    Crc32,
    /// As Sarama does
    Fnv1a,
}

impl From<HashArg> for KeyHash {
    fn from(arg: HashArg) -> KeyHash {
        match arg {
            HashArg::Murmur2 => KeyHash::Murmur2,
            HashArg::Crc32 => KeyHash::Crc32,
            HashArg::Fnv1a => KeyHash::Fnv1a,
        }
    }
}

/// Returns the topic's partitioner, for a write.
///
/// # Errors
/// If the topic does not exist, or no broker responds.
pub async fn find(client: &Client, topic: &str) -> Result<TopicPartitioner, Failure> {
    client.topic_partitioner(topic).await.map_err(|error| connect::existing_topic_failure(topic, error))
}

/// Names a hash and the clients that use it.
pub fn describe(hash: KeyHash) -> &'static str {
    match hash {
        KeyHash::Murmur2 => "murmur2, as Java's and Quire's producers choose it",
        KeyHash::Crc32 => "crc32, as librdkafka chooses it",
        KeyHash::Fnv1a => "fnv1a, as Sarama chooses it",
    }
}

/// Says which partitioner a topic has, as in `partitioner crc32`. Returns `None` for a topic without keys and without a setting.
pub fn summarize(found: &TopicPartitioner) -> Option<String> {
    let fitting = Vec::from_iter(found.fitting_hashes().into_iter().map(KeyHash::name));
    let keys = match (found.is_checked(), fitting.is_empty()) {
        (false, _) => "the brokers have not checked its keys".to_owned(),
        (true, true) => "no known partitioner fits all its keys".to_owned(),
        (true, false) => format!("its keys fit {}", fitting.join(" and ")),
    };
    match (found.configured_hash(), found.has_keys(), found.hash()) {
        (None, false, _) => None,
        (Some(hash), false, _) => Some(format!("partitioner {}, by key.partitioner", hash.name())),
        (Some(hash), true, _) => Some(format!("partitioner {}, by key.partitioner; {keys}", hash.name())),
        (None, true, Some(hash)) => Some(format!("partitioner {}", describe(hash))),
        (None, true, None) => Some(format!("partitioner undecided: {keys}")),
    }
}

/// Returns the failure of a write to a topic whose keys do not decide the hash. `for_this_write` says how to go on without a setting.
pub fn unknown_failure(topic: &str, found: &TopicPartitioner, for_this_write: &str) -> Failure {
    explain_unknown(topic, found.is_checked(), &found.fitting_hashes(), for_this_write)
}

fn explain_unknown(topic: &str, is_checked: bool, fitting: &[KeyHash], for_this_write: &str) -> Failure {
    let why = match (is_checked, fitting.is_empty()) {
        (false, _) => "are not checked yet".to_owned(),
        (true, true) => "follow none of the known partitioners".to_owned(),
        (true, false) => {
            format!("fit {}", Vec::from_iter(fitting.iter().map(|hash| hash.name())).join(" and "))
        }
    };
    let failure = Failure::usage(format!("the keys of \"{topic}\" {why}, so a key's partition is unknown"))
        .hint(for_this_write);

    let hashes = "murmur2 for Java, crc32 for librdkafka, fnv1a for Sarama";
    // Brokers of 0.2.0 refuse the setting, and only checked keys prove that the cluster has no such broker.
    if !is_checked {
        return failure.hint(format!("the usual hashes are {hashes}"));
    }
    let set = advice!("topic alter {} --config key.partitioner=HASH", topic);
    failure.hint(format!("or name the hash of its producers once ({hashes}): {set}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_setting_is_advised_only_if_the_brokers_have_it() {
        for is_checked in [false, true] {
            let message = explain_unknown("t", is_checked, &[], "add --partitioner").to_string();
            assert!(message.contains("\n  add --partitioner\n"), "{message}");
            assert_eq!(message.contains("key.partitioner"), is_checked, "{message}");
        }
    }
}
