//! Builds a share group's dead letters as Kafka does, and appends them to the group's dead-letter topic.
//!
//! A record that cannot be read or does not fit gets a letter with only headers, because it must not hold its partition back forever.

use std::sync::Arc;

use bytes::Bytes;
use quire_base::budget::{Account, Budget};
use quire_base::log_throttle::LogThrottle;
use quire_base::tasks::spawn_blocking;
use quire_engine::controller::image::Topic;
use quire_engine::controller::{Image, Request};
use quire_engine::group_config::ShareConfig;
use quire_engine::share::{DueLetters, RejectCause};
use quire_host::clock::{Clock, SystemClock};
use quire_host::metadata_log::Metadata;
use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Header, Record, Records};
use quire_protocol::dead_letter::{HEADERS, TOPIC_PREFIX, TOPIC_SETTING, TRANSACTIONAL_HEADER};
use quire_protocol::rpc::peer::{DeadLettersRequest, DeadLettersResponse, request, response};
use quire_protocol::topic_config::archive::is_on;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{
    CollectBTree, ErrorCode, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition, limits, sentence,
};
use quire_shard::error::{RequestError, Result};
use quire_shard::{Partitions, Permit};

use super::GroupAccount;
use crate::cluster::ClusterView;
use crate::key_layouts::KeyLayouts;
use crate::peers::append::{append_as_leader, call_leader};
use crate::peers::{failure, request_kind};

/// A batch must fit one request between brokers.
const BATCH_BYTES_MAX: usize = limits::PEER_MESSAGE_BYTES_MAX - 1024;
/// The most batches that one broker builds at once. Each may need [`limits::LARGE_VALIDATION_BYTES`] to decompress its originals.
const BUILDS_MAX: usize = 2;
/// The units of one build. A user may hold three of the four units, which is one build; of two units it could hold both.
const BUILD_UNITS: usize = 2;

/// Writes the dead letters of this broker's share partitions. Cheap to clone.
#[derive(Clone)]
pub(crate) struct DeadLetters {
    cluster: ClusterView,
    clock: SystemClock,
    builds: Arc<Budget>,
    warnings: Arc<LogThrottle>,
}

/// The dead-letter topic for the rejected records of one partition.
pub(crate) struct Destination {
    topic: Arc<Topic>,
    source: Arc<Topic>,
    partition: PartitionIndex,
    isolation: IsolationLevel,
    /// The topics that a reader of the letters must be allowed to read.
    origins: Vec<String>,
    pub(super) takes_copies: bool,
}

/// The fields that the letters of one batch share.
struct LetterBatch {
    group: Arc<str>,
    topic: Arc<str>,
    partition: PartitionIndex,
    now: Timestamp,
    bytes_max: usize,
    isolation: IsolationLevel,
}

impl DeadLetters {
    /// Serves the appends of all brokers, this one included.
    pub(crate) fn start(
        cluster: &ClusterView,
        partitions: Partitions,
        key_layouts: Arc<KeyLayouts>,
        clock: SystemClock,
    ) -> DeadLetters {
        cluster.peers.register(
            request_kind!(DeadLetters),
            (partitions, cluster.metadata.changes(), Arc::downgrade(&key_layouts)),
            |(partitions, images, key_layouts), _, request| async move {
                let Some(topic) = TopicId::from_slice(&request.topic_id) else {
                    return failure(ErrorCode::InvalidRequest, "the topic id is malformed");
                };
                let is_listed =
                    images.borrow().topic(topic).is_some_and(|topic| lists_origins(topic, &request.origins));
                if !request.origins.is_empty() && !is_listed {
                    return failure(
                        ErrorCode::Unavailable,
                        "the topic does not list the origins of the letters yet",
                    );
                }

                let id = TopicPartition { topic, partition: PartitionIndex(request.partition) };
                let appended = async {
                    let key_layouts = key_layouts.upgrade().ok_or_else(RequestError::shutting_down)?;
                    let header = BatchHeader::check(&request.batch)
                        .map_err(|error| RequestError::invalid(error.to_string()))?;
                    let permit = key_layouts.watch(id).attach_to(Permit::default());
                    key_layouts.store(id, header, request.batch.clone(), true).await?;
                    append_as_leader(&partitions, id, request.batch, permit).await
                };
                match appended.await {
                    Ok(()) => response::Body::DeadLetters(DeadLettersResponse {}),
                    Err(error) => failure(error.code, error.message),
                }
            },
        );
        DeadLetters { cluster: cluster.clone(), clock, builds: build_budget(), warnings: Arc::default() }
    }

    pub(super) fn open_account(&self, user: &str) -> Account {
        self.builds.open_account(user)
    }

    /// Returns where the letters of a partition go. It creates a missing topic, and adds the origin to a guarded one.
    pub(crate) async fn prepare(
        &self,
        group: &str,
        origin: TopicPartition,
        config: &ShareConfig,
    ) -> Result<Destination> {
        let metadata = &self.cluster.metadata;
        let mut image = metadata.image();
        // The image must have the user who chose this dead-letter topic, and not the user of a later change.
        if image.group_config(group).share != *config {
            return Err(RequestError::unavailable("the group's settings are changing"));
        }
        let source = image
            .topic(origin.topic)
            .cloned()
            .ok_or_else(|| RequestError::unavailable("the records' topic was deleted"))?;
        let is_guarded = image.has_guarded_letters(group);
        let takes_copies = config.copies_record && self.may_copy(&image, group, &source.name);

        let known = find_topic(&image, config)?;
        // Letters of letters have the records of the source's own origins too.
        let origins = match is_guarded {
            true => source.letter_origins().chain([&*source.name]).map(str::to_owned).collect(),
            false => Vec::new(),
        };
        if is_guarded && !known.is_some_and(|topic| lists_origins(topic, &origins)) {
            metadata
                .propose(Request::PrepareDeadLetters {
                    group: group.to_owned(),
                    origin: source.name.to_string(),
                })
                .await?;
            image = metadata.image();
        }
        let topic = find_topic(&image, config)?
            .cloned()
            .ok_or_else(|| RequestError::unavailable("the dead-letter topic was deleted"))?;
        Ok(Destination {
            topic,
            source,
            partition: origin.partition,
            isolation: config.isolation,
            origins,
            takes_copies,
        })
    }

    /// Appends one batch with the first letters of `due`, which is not empty. Returns the offset below which the letters are committed.
    /// After an error they may still be. `batches` has the records to copy, in ascending order.
    pub(crate) async fn write(
        &self,
        account: &GroupAccount,
        destination: &Destination,
        due: Vec<DueLetters>,
        batches: Vec<Bytes>,
    ) -> Result<Offset> {
        let ClusterView { metadata, peers, .. } = &self.cluster;
        let Destination { topic, source, .. } = destination;
        let turn = account.letter_builds.reserve(BUILD_UNITS).await;
        let letters = LetterBatch {
            group: account.group.clone(),
            topic: source.name.clone(),
            partition: destination.partition,
            // The controller's clock may be ahead, and a replay does not read the original of a letter that is older than its topic.
            now: self.clock.now().timestamp.max(source.created_at),
            bytes_max: topic.config.message_bytes_max.min(BATCH_BYTES_MAX),
            isolation: destination.isolation,
        };
        let built = spawn_blocking(move || {
            let _turn = turn;
            letters.build(&due, &batches)
        });
        let (batch, end) = built.await.map_err(|_| RequestError::shutting_down())?;

        let partition = destination.partition.0 % topic.partitions.len() as u32;
        let request = request::Body::DeadLetters(DeadLettersRequest {
            topic_id: topic.id.0.to_vec().into(),
            partition,
            batch,
            origins: destination.origins.clone(),
        });
        let id = TopicPartition { topic: topic.id, partition: PartitionIndex(partition) };
        let appended =
            call_leader(metadata, id, |leader, time_max| peers.call_for_clients(leader, request, time_max))
                .await;
        appended.map(|()| end).map_err(|error| {
            RequestError::new(
                error.code,
                sentence!("{}: {}", metadata.image().partition_name(id), error.message),
            )
        })
    }

    pub(super) fn warn(&self, group: &str, error: &RequestError) {
        if self.warnings.try_log().is_some() {
            tracing::warn!(group, %error, "rejected records wait, because their dead letters cannot be written");
        }
    }

    fn may_copy(&self, image: &Image, group: &str, topic: &str) -> bool {
        let Some(user) = image.user_barring_copies(group, topic) else { return true };
        if self.warnings.try_log().is_some() {
            tracing::warn!(
                group,
                user,
                topic,
                "dead letters get no copies: the user who set them up may not read the topic"
            );
        }
        false
    }
}

fn build_budget() -> Arc<Budget> {
    Budget::new(BUILDS_MAX * BUILD_UNITS, BUILD_UNITS)
}

/// Returns the group's dead-letter topic, if it exists. Fails if it can take no letters.
fn find_topic<'a>(image: &'a Image, config: &ShareConfig) -> Result<Option<&'a Arc<Topic>>> {
    let name = config.dead_letter_topic.as_deref().unwrap_or_default();
    let why = match image.topic_named(name) {
        _ if !name.starts_with(TOPIC_PREFIX) => {
            format!("cannot take dead letters, because its name does not start with {TOPIC_PREFIX:?}")
        }
        Some(topic) if !is_on(&topic.notes.inert, TOPIC_SETTING) => {
            format!("needs the setting {TOPIC_SETTING}=true")
        }
        found => return Ok(found),
    };
    Err(RequestError::new(ErrorCode::NotPossible, format!("topic {name:?} {why}")))
}

fn lists_origins(topic: &Topic, origins: &[String]) -> bool {
    let listed = topic.letter_origins().collect_set();
    origins.iter().all(|origin| listed.contains(origin.as_str()))
}

impl LetterBatch {
    /// Returns a batch with as many letters as fit, and the offset after the last of their records.
    fn build(&self, due: &[DueLetters], batches: &[Bytes]) -> (Bytes, Offset) {
        let opened = batches.iter().filter_map(|batch| {
            let header = BatchHeader::parse(batch).ok()?;
            let run = due.get(due.partition_point(|run| run.end <= header.base_offset))?;
            let may_be_aborted = header.is_transactional && self.isolation == IsolationLevel::ReadUncommitted;
            let is_due = run.first <= header.last_offset() && !header.is_control;
            let records = is_due.then(|| Records::open(&header, batch).ok())??;
            Some(records.flatten().map(move |record| (record, may_be_aborted)))
        });
        let mut originals = opened.flatten().peekable();
        let mut builder = BatchBuilder::new(Compression::None);
        let mut end = Offset::ZERO;
        for (run, offset) in
            due.iter().flat_map(|run| (run.first.0..run.end.0).map(move |at| (run, Offset(at))))
        {
            while originals.next_if(|(record, _)| record.offset < offset).is_some() {}
            let mut letter =
                Record { key: None, value: None, timestamp: None, headers: self.headers(run, offset) };
            if let Some((original, may_be_aborted)) = originals.next_if(|(record, _)| record.offset == offset)
            {
                letter.key = original.key;
                letter.value = original.value;
                // The letter's own headers come last, because the last header of a name counts.
                letter.headers.splice(..0, original.headers);
                if may_be_aborted {
                    letter
                        .headers
                        .push(Header { key: TRANSACTIONAL_HEADER.into(), value: Some("true".into()) });
                }
            }
            if builder.encoded_len() + BatchBuilder::record_len_max(&letter) > self.bytes_max {
                if builder.is_empty() {
                    return (self.build_oversized(&letter, self.headers(run, offset)), Offset(offset.0 + 1));
                }
                break;
            }
            builder.push(&letter, self.now).expect("the letter fits");
            end = Offset(offset.0 + 1);
        }
        (builder.finish().expect("the letters fit"), end)
    }

    fn build_oversized(&self, letter: &Record, own_headers: Vec<Header>) -> Bytes {
        let encode = |letter: &Record, compression| {
            let mut builder = BatchBuilder::new(compression);
            builder.push(letter, self.now).and_then(|()| builder.finish())
        };
        match encode(letter, Compression::Zstd) {
            Ok(batch) if batch.len() <= self.bytes_max => batch,
            // The key goes too, because a key without a value is the copy of a tombstone.
            _ => encode(
                &Record { key: None, value: None, timestamp: None, headers: own_headers },
                Compression::None,
            )
            .expect("the headers fit any topic"),
        }
    }

    fn headers(&self, run: &DueLetters, offset: Offset) -> Vec<Header> {
        // Kafka's clients send no error, and their programs match on Kafka's texts.
        let cause = run.error.as_deref().unwrap_or(match run.cause {
            RejectCause::Member => "Offset rejected by client.",
            RejectCause::DeliveryLimit => "Offset delivery count exceeded the threshold.",
        });
        let values: [&dyn ToString; 6] =
            [&self.topic, &self.partition.0, &offset.0, &self.group, &run.deliveries, &cause];
        let header = |(key, value): (&str, &dyn ToString)| Header {
            key: key.into(),
            value: Some(value.to_string().into()),
        };
        HEADERS.into_iter().zip(values).map(header).collect()
    }
}

#[cfg(test)]
mod tests {
    use quire_protocol::batch::RecordView;
    use quire_protocol::rng::SplitMix64;

    use super::*;

    /// Builds letters for these runs of a compressed batch with these values.
    fn build(values: &[Bytes], runs: &[(u64, u64)]) -> (Vec<RecordView>, u64) {
        let mut originals = BatchBuilder::new(Compression::Gzip);
        values
            .iter()
            .for_each(|it| originals.push(&Record::new("k", it.clone()), Timestamp(1)).expect("it fits"));
        let run = |&(first, end)| DueLetters {
            first: Offset(first),
            end: Offset(end),
            deliveries: 4,
            cause: RejectCause::Member,
            error: None,
        };
        let letters = LetterBatch {
            group: "g".into(),
            topic: "t".into(),
            partition: PartitionIndex(7),
            now: Timestamp(9),
            bytes_max: 1024,
            isolation: IsolationLevel::ReadUncommitted,
        };
        let (batch, end) =
            letters.build(&Vec::from_iter(runs.iter().map(run)), &[originals.finish().expect("it fits")]);
        assert!(batch.len() <= 1024);
        let records = Records::open(&BatchHeader::check(&batch).expect("a batch"), &batch).expect("records");
        (records.map(|it| it.expect("a record")).collect(), end.0)
    }

    #[test]
    fn one_users_groups_leave_a_build_for_another_user() {
        let budget = build_budget();
        let turns = ["a", "a", "b", "c"].map(|user| budget.open_account(user).try_reserve(BUILD_UNITS));
        assert_eq!(turns.map(|turn| turn.is_some()), [true, false, true, false]);
    }

    #[test]
    fn letters_have_kafkas_headers_and_copy_the_records_that_exist() {
        let (letters, end) = build(&["a", "b", "c"].map(Bytes::from), &[(0, 1), (2, 4)]);
        assert_eq!(
            Vec::from_iter(letters.iter().map(|it| it.value.clone())),
            [Some("a".into()), Some("c".into()), None]
        );
        assert_eq!((letters[1].timestamp, end), (Timestamp(9), 4));
        let value = |name| {
            Header::last_value(&letters[1].headers, &format!("__dlq.errors.{name}")).expect("a header")
        };
        assert_eq!(
            ["topic", "partition", "offset", "group", "delivery.count", "message"].map(value),
            ["t", "7", "2", "g", "4", "Offset rejected by client."].map(str::as_bytes)
        );
    }

    #[test]
    fn an_oversized_record_is_compressed_or_left_out_of_its_letter() {
        let mut random = SplitMix64::new(1);
        let values =
            ["a".into(), vec![0; 5000].into(), (0..1000).map(|_| random.below(256) as u8).collect::<Bytes>()];
        for (first, value) in (0..).zip([Some(&values[0]), Some(&values[1]), None]) {
            let (letters, end) = build(&values, &[(first, 4)]);
            assert_eq!((letters.len(), end), (1, first + 1));
            assert_eq!((letters[0].key.is_some(), letters[0].value.as_ref()), (value.is_some(), value));
        }
    }
}
