//! Chooses the partitions of keys as the topic's other producers do.

use quire_client::{Client, ErrorCode, KeyHash, PartitionIndex, Partitioner, TopicPartitioner};
use quire_command::connect;
use quire_command::failure::Failure;
use quire_command::output;
use quire_command::partitioner;

use super::dump_layout::{Choice, Destination, DumpLayout};
use super::{Input, ProduceArgs};
use quire_command::record_input::InputRecord;

pub(super) struct KeyPlacement {
    /// `None` if no known hash fits the topic's keys.
    hash: Option<KeyHash>,
    /// `None` unless the topic was asked.
    found: Option<TopicPartitioner>,
    /// The dump's keys so far, if they must agree with the hash.
    dump: Option<DumpLayout>,
    /// Whether a dump's keys keep their partitions.
    keeps_partitions: bool,
}

impl KeyPlacement {
    /// Asks the topic, unless the flags decide, or the input cannot have keys.
    pub(super) async fn find(client: &Client, args: &ProduceArgs) -> Result<KeyPlacement, Failure> {
        let may_have_keys =
            args.given.has_key() || args.key_separator.is_some() || args.input != Input::Lines;
        let is_decided = args.partition.is_some() || args.keep_partitions || args.partitioner.is_some();
        if is_decided || !may_have_keys {
            return Ok(KeyPlacement {
                hash: Some(args.partitioner.map(KeyHash::from).unwrap_or_default()),
                found: None,
                dump: None,
                keeps_partitions: false,
            });
        }
        let found = partitioner::find(client, &args.topic).await?;
        Ok(KeyPlacement { hash: found.hash(), found: Some(found), dump: None, keeps_partitions: false })
    }

    /// Returns whether a dump's partitions matter: no flag, condition or setting decides, and the topic has several partitions.
    pub(super) fn depends_on_dump(&self, args: &ProduceArgs) -> bool {
        let is_open = |found: &TopicPartitioner| found.partitions() > 1 && found.configured_hash().is_none();
        args.input == Input::Ndjson && !args.condition.is_given() && self.found.as_ref().is_some_and(is_open)
    }

    /// Chooses the placement on which the dump and the topic agree. Prints the choice, unless it is the usual one and fits the dump.
    pub(super) fn follow_dump(&mut self, layout: DumpLayout, args: &ProduceArgs) -> Result<(), Failure> {
        let found = self.found.as_ref().expect("a dump matters only if the topic was asked");
        let destination = Destination {
            partitions: found.partitions(),
            fitting: found.has_keys().then(|| found.fitting_hashes()),
        };
        let hash = match layout.choose(&destination, !args.once.is_given()) {
            Choice::Hash(hash) => hash,
            Choice::Keep => {
                output::note(
                    "the keys keep the partitions that they have in the dump; --partitioner names a hash instead",
                );
                self.keeps_partitions = true;
                return Ok(());
            }
            Choice::Disagreement { dump, topic } => return Err(disagreement(&args.topic, dump, topic)),
            // The first record with a key fails.
            Choice::Unknown => return Ok(()),
        };

        let why = match layout.hashes().as_deref() {
            Some([]) => Some("no known partitioner fits the dump's keys"),
            Some([_]) if self.hash != Some(hash) => Some("the dump's keys follow it"),
            Some([_, _, ..]) if !found.has_keys() => Some("several partitioners fit the dump's keys"),
            _ => None,
        };
        if let Some(why) = why {
            output::note(&format!(
                "the keys are placed by {}: {why}; --partitioner names another hash",
                hash.name()
            ));
        }
        (self.hash, self.dump) = (Some(hash), Some(layout));
        Ok(())
    }

    /// Returns the record's partition. `None` leaves it to the partitioner.
    pub(super) fn place(&mut self, input: &InputRecord, args: &ProduceArgs) -> Result<Option<u32>, Failure> {
        if self.keeps_partitions && input.original_partition.is_some() {
            return Ok(input.original_partition);
        }

        if input.record.key.is_some() {
            let hash = self.hash.ok_or_else(|| self.unknown_failure(&args.topic))?;
            if let Some(layout) = &mut self.dump {
                layout.add(input);
                if let Some(dump) = layout.contradicts(hash) {
                    return Err(disagreement(&args.topic, dump, hash));
                }
            }
        }
        Ok(args.partition.or(input.partition))
    }

    pub(super) fn partitioner(&self) -> Partitioner {
        Partitioner::Hash(self.hash.unwrap_or_default())
    }

    /// Returns the partition for a condition on this key: the one that has its records. `None` leaves it to the partitioner.
    pub(super) async fn for_condition(
        &self,
        client: &Client,
        topic: &str,
        key: &[u8],
    ) -> Result<Option<PartitionIndex>, Failure> {
        if self.found.as_ref().is_none_or(|found| found.partitions_of(key).len() < 2) {
            return Ok(None);
        }

        let found = match client.key_reader(topic, key).last_records().await {
            // The producer decides whether this write can do without the permission to consume.
            Err(error) if error.code() == Some(ErrorCode::NotAuthorized) => Vec::new(),
            found => found.map_err(|error| connect::existing_topic_failure(topic, error))?,
        };
        match Vec::from_iter(found.iter().map(|record| record.partition))[..] {
            [] if self.hash.is_none() => Err(self.unknown_failure(topic)),
            [] => Ok(None),
            [partition] => Ok(Some(partition)),
            ref several => Err(Failure::failed(format!(
                "nothing written: the key has records in the partitions {}",
                output::list(several)
            ))
            .hint("name the one that counts with --partition N")),
        }
    }

    fn unknown_failure(&self, topic: &str) -> Failure {
        let found = self.found.as_ref().expect("only the topic's keys can leave the hash unknown");
        partitioner::unknown_failure(
            topic,
            found,
            "name a hash for this command with --partitioner, or the partition with --partition N",
        )
    }
}

fn disagreement(topic: &str, in_dump: KeyHash, in_topic: KeyHash) -> Failure {
    let (in_dump, in_topic) = (in_dump.name(), in_topic.name());
    Failure::usage(format!(
        "the keys of the dump follow the partitioner {in_dump}, and those of \"{topic}\" follow {in_topic}"
    ))
    .hint("choose one for this load with --partitioner, or add --keep-partitions")
}
