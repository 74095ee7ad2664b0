//! Collects the leaders' reports about their copies, and every broker's about its sources.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_base::tasks::join_all;
use quire_engine::controller::image::{Partition, Topic};
use quire_engine::mirror::CopyProgress;
use quire_engine::mirror::promotion::LocalCopy;
use quire_host::clock::Clock;
use quire_host::metadata_log::Metadata;
use quire_peers::peers::{failure, request_kind};
use quire_protocol::advice::{Advice, Sentence};
use quire_protocol::rpc::peer::{
    MirrorLeadership, MirrorPointStatus, MirrorProgress, MirrorSourceStatus, MirrorStatusRequest,
    MirrorStatusResponse, request, response,
};
use quire_protocol::sync::lock;
use quire_protocol::{
    BrokerId, CollectBTree, ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition, limits,
    sentence,
};

use super::admin::{MirrorAdmin, missing_section};

const RESPONSE_TIME_MAX: Duration = Duration::from_secs(2);
/// The partitions, and the topics, of one request. Each adds at most two error texts to the response.
pub(super) const ITEMS_AT_ONCE: usize = 1024;
const _: () = assert!(4 * ITEMS_AT_ONCE * limits::ERROR_TEXT_BYTES_MAX <= limits::PEER_MESSAGE_BYTES_MAX);

/// The responses of the brokers that are not fenced.
#[derive(Default)]
pub(super) struct BrokerReports {
    /// Each broker's sources by name, or why it did not respond.
    pub(super) sources: BTreeMap<BrokerId, Result<BTreeMap<String, MirrorSourceStatus>, String>>,
    /// By topic name.
    pub(super) warnings: BTreeMap<String, Sentence>,
    /// From the active controller, by topic name.
    pub(super) points: BTreeMap<String, MirrorPointStatus>,
    copies: BTreeMap<TopicPartition, LocalCopy>,
}

type Leadership = (TopicPartition, LeaderEpoch);

impl MirrorAdmin {
    pub(super) fn serve_status(self: &Arc<Self>) {
        self.mirrors.cluster.peers.register(
            request_kind!(MirrorStatus),
            Arc::downgrade(self),
            |admin, _, request| async move {
                match admin.upgrade() {
                    Some(admin) => response::Body::MirrorStatus(admin.own_status(&request)),
                    None => failure(ErrorCode::ShuttingDown, "the broker is stopping"),
                }
            },
        );
    }

    /// Asks every broker about its sources, and about those of the partitions that it leads.
    pub(super) async fn collect_reports(&self, partitions: &[(&Topic, &Partition)]) -> BrokerReports {
        let image = self.mirrors.cluster.metadata.image();
        let mut led = image.brokers().filter(|it| it.is_active()).map(|it| (it.id, Vec::new())).collect_map();
        for (topic, partition) in partitions {
            if let Some(led) = partition.leader.and_then(|leader| led.get_mut(&leader)) {
                led.push((
                    TopicPartition { topic: topic.id, partition: partition.index },
                    partition.leader_epoch,
                ));
            }
        }
        let topics = Vec::from_iter(partitions.iter().map(|(topic, _)| topic.id).collect_set());
        let responses =
            join_all(led.iter().map(|(broker, led)| self.ask_broker(*broker, led, &topics))).await;
        let mut reports = BrokerReports::default();
        for ((broker, led), response) in led.into_iter().zip(responses) {
            let sources = response.map(|response| {
                let known = led.into_iter().zip(response.partitions).filter(|(_, sent)| sent.is_known);
                reports.copies.extend(known.map(|((id, epoch), sent)| (id, decode_copy(epoch, sent))));
                let decode = |(topic, text)| (topic, Sentence::decode(text, response.advice.as_ref()));
                reports.warnings.extend(response.warnings.into_iter().map(decode));
                reports.points.extend(response.points);
                response.sources
            });
            reports.sources.insert(broker, sources);
        }
        reports
    }

    /// Returns the progress of a partition that this broker copies in this leader epoch.
    pub(super) fn own_progress(&self, id: TopicPartition, epoch: LeaderEpoch) -> Option<CopyProgress> {
        let progress = lock(&self.mirrors.progress);
        progress.get(&id).filter(|it| it.leader_epoch == epoch).cloned()
    }

    async fn ask_broker(
        &self,
        broker: BrokerId,
        led: &[Leadership],
        topics: &[TopicId],
    ) -> Result<MirrorStatusResponse, String> {
        let cluster = &self.mirrors.cluster;
        let mut whole = MirrorStatusResponse::default();
        for first in (0..led.len().max(topics.len()).max(1)).step_by(ITEMS_AT_ONCE) {
            let request = MirrorStatusRequest {
                partitions: led.iter().skip(first).take(ITEMS_AT_ONCE).map(encode_leadership).collect(),
                topic_ids: topics
                    .iter()
                    .skip(first)
                    .take(ITEMS_AT_ONCE)
                    .map(|id| id.0.to_vec().into())
                    .collect(),
            };
            let request = request::Body::MirrorStatus(request);
            let response = match cluster.peers.call_for_clients(broker, request, RESPONSE_TIME_MAX).await {
                Ok(response::Body::MirrorStatus(response)) => response,
                Ok(_) => return Err(format!("broker {broker} sent an unexpected response")),
                Err(error) => return Err(error.to_string()),
            };
            whole.partitions.extend(response.partitions);
            whole.warnings.extend(response.warnings);
            whole.points.extend(response.points);
            whole.sources = response.sources;
            if let Some(advice) = response.advice {
                whole.advice.get_or_insert_default().commands.extend(advice.commands);
            }
        }
        Ok(whole)
    }

    fn own_status(&self, request: &MirrorStatusRequest) -> MirrorStatusResponse {
        let image = self.mirrors.cluster.metadata.image();
        let mut advice = Advice::default();
        let warnings = request.topic_ids.iter().take(ITEMS_AT_ONCE).filter_map(|id| {
            let topic = image.topic(TopicId::from_slice(id)?)?;
            let of_settings =
                || self.changes.borrow().values().find_map(|it| it.settings.get(&topic.id).cloned());
            let of_partitions = self.warnings.borrow().get(&topic.id).cloned();
            Some((
                topic.name.to_string(),
                advice.add(of_partitions.or_else(of_settings)?.truncated(limits::ERROR_TEXT_BYTES_MAX)),
            ))
        });
        let now = self.mirrors.clock.now().time;
        let points = request.topic_ids.iter().take(ITEMS_AT_ONCE).filter_map(|id| {
            let topic = image.topic(TopicId::from_slice(id)?)?;
            let status = self.mirrors.points.status(&topic.mirror.as_ref()?.source, topic.id)?;
            let status = MirrorPointStatus {
                age_ms: status.asked_at.map(|at| now.since(at).as_millis() as u64),
                delay: status.delay.map(|why| shortened(why.to_string())),
            };
            Some((topic.name.to_string(), status))
        });
        let sources = self.mirrors.sources.keys().map(|name| {
            let mut status = self.groups.status(name);
            status.warnings.extend(self.hidden_groups_warning(name));
            let hidden = self.hidden_topics(name).topics_warning(name);
            let unmirrored = self
                .unchecked_warning(name)
                .into_iter()
                .chain(hidden)
                .map(Sentence::from)
                .chain(self.omitted_topics(name));
            let mut advice = Advice::default();
            let status = MirrorSourceStatus {
                unmirrored_topics: advice.add_all(first_sentences(unmirrored)),
                group_offsets_age_ms: status.age.map(|age| age.as_millis() as u64),
                group_offsets_error: status.error.map(shortened),
                group_offsets_warnings: advice.add_all(first_sentences(status.warnings)),
                advice: Some(advice),
            };
            (name.clone(), status)
        });
        let partitions =
            request.partitions.iter().take(ITEMS_AT_ONCE).map(|it| self.encode_copy(it).unwrap_or_default());
        MirrorStatusResponse {
            partitions: partitions.collect(),
            sources: sources.collect_map(),
            warnings: warnings.collect_map(),
            points: points.collect_map(),
            advice: Some(advice),
        }
    }

    fn encode_copy(&self, asked: &MirrorLeadership) -> Option<MirrorProgress> {
        let id = TopicPartition {
            topic: TopicId::from_slice(&asked.topic_id)?,
            partition: PartitionIndex(asked.partition),
        };
        let progress = self.own_progress(id, LeaderEpoch(asked.leader_epoch))?;
        let partition = self.mirrors.partitions.leader_replica(id).ok()?;
        let reader = partition.reader();
        // An archive's objects count too, and retention can delete a part of one.
        let archived_bytes = partition.archive_head().map_or(0, |head| head.bytes);
        let mut advice = Advice::default();
        Some(MirrorProgress {
            size_bytes: reader.size_bytes().max(archived_bytes),
            bytes_after_first_segment: reader.bytes_after_first_segment().max(archived_bytes),
            is_known: true,
            source_start: progress.source_start.map(|offset| offset.0),
            source_end: progress.source_end.map(|offset| offset.0),
            copied_to: progress.copied_to.0,
            is_verified: progress.is_verified,
            has_caught_up: progress.has_caught_up,
            lag_ms: progress.lag.as_millis() as u64,
            time_left_ms: progress.time_left.map(|time| time.as_millis() as u64),
            error: progress.error.map(|error| advice.add(error.truncated(limits::ERROR_TEXT_BYTES_MAX))),
            advice: Some(advice),
            warning: progress.warning.map(shortened),
            log_start: partition.log_start().0,
            open_transactions: reader.open_transactions().len() as u32,
        })
    }
}

impl BrokerReports {
    /// Returns the leader's report, or why there is none.
    pub(super) fn copy(&self, topic: &Topic, partition: &Partition) -> Result<LocalCopy, String> {
        let leader = partition.leader.ok_or("the partition has no leader here")?;
        self.source(leader, topic.mirror.as_ref().map_or("", |mirror| &mirror.source))?;
        let copy = self.copies.get(&TopicPartition { topic: topic.id, partition: partition.index });
        copy.cloned().ok_or_else(|| format!("broker {leader} has not begun to copy the partition"))
    }

    /// Returns a broker's report about a source, or why there is none.
    pub(super) fn source(&self, broker: BrokerId, name: &str) -> Result<&MirrorSourceStatus, String> {
        let sources = self.sources.get(&broker).ok_or_else(|| format!("broker {broker} is down"))?;
        sources.as_ref()?.get(name).ok_or_else(|| missing_section(broker, name))
    }
}

/// Bounds a list of sentences for a response.
pub(super) fn first_sentences(sentences: impl IntoIterator<Item = impl Into<Sentence>>) -> Vec<Sentence> {
    let mut sentences = sentences.into_iter();
    let first = sentences.by_ref().take(limits::MIRROR_SENTENCES_MAX);
    let mut first =
        Vec::from_iter(first.map(|sentence| sentence.into().truncated(limits::ERROR_TEXT_BYTES_MAX)));
    let omitted = sentences.count();
    first.extend((omitted > 0).then(|| sentence!("and {omitted} more")));
    first
}

fn shortened(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(limits::ERROR_TEXT_BYTES_MAX));
    text
}

fn encode_leadership((id, epoch): &Leadership) -> MirrorLeadership {
    MirrorLeadership {
        topic_id: id.topic.0.to_vec().into(),
        partition: id.partition.0,
        leader_epoch: epoch.0,
    }
}

fn decode_copy(leader_epoch: LeaderEpoch, sent: MirrorProgress) -> LocalCopy {
    let progress = CopyProgress {
        leader_epoch,
        source_start: sent.source_start.map(Offset),
        source_end: sent.source_end.map(Offset),
        copied_to: Offset(sent.copied_to),
        unbroken_since: Default::default(),
        is_verified: sent.is_verified,
        has_caught_up: sent.has_caught_up,
        lag: Duration::from_millis(sent.lag_ms),
        time_left: sent.time_left_ms.map(Duration::from_millis),
        error: sent.error.map(|text| Sentence::decode(text, sent.advice.as_ref())),
        warning: sent.warning,
    };
    LocalCopy {
        progress,
        log_start: Offset(sent.log_start),
        open_transactions: sent.open_transactions,
        size_bytes: sent.size_bytes,
        bytes_after_first_segment: sent.bytes_after_first_segment,
    }
}
