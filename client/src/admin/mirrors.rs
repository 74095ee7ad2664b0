//! Mirrored topics: starting them, their status, and their promotion.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use quire_protocol::advice::Advice;
use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::{BrokerId, CollectBTree, Offset, PartitionIndex, Timestamp, TopicId};

use super::{Admin, unexpected_response};
use crate::advice::{all_received, received};
use crate::error::Error;

/// The topics that a request is about.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum TopicSelection {
    /// These topics. An empty list selects none.
    Named(Vec<String>),
    /// The topics whose names start with this.
    Prefix(String),
    /// Every topic.
    All,
}

/// The options of [`Admin::start_mirrors`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct StartOptions {
    /// The replica count of new topics; `None` is the cluster's default.
    pub replicas: Option<u32>,
    /// Whether halted partitions continue after records that the source has removed.
    pub accepts_gaps: bool,
    /// Whether the cluster from now on creates, deletes and undeletes the selected topics as the source does.
    /// It needs [`TopicSelection::All`] or a prefix, and for those `None` means yes. Only `None` fails if no topic matches.
    pub follows: Option<bool>,
}

/// The result of [`Admin::start_mirrors`] for one topic.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct StartedMirror {
    /// The topic's name.
    pub topic: String,
    /// Its partition count at the source.
    pub partitions: u32,
    /// Whether this request created the topic.
    pub is_new: bool,
    /// How many halted partitions continue.
    pub resumed: u32,
    /// The settings that differ from the source's, or were left out. In a return, the unshared offsets that include shared records.
    pub notes: Vec<String>,
    /// Why the topic, or a partition of it, is not being copied.
    pub error: Option<String>,
    /// Why [`Admin::begin_return`] or [`Admin::finish_return`] must be repeated.
    pub waiting_for: Option<String>,
    /// By partition, if the topic is returning or has just returned.
    pub returning: Vec<ReturningPartition>,
    /// Whether [`Admin::begin_return`] has deleted the topic, as the source had. A newer topic of that name has its own entry.
    pub is_deleted: bool,
}

/// How a partition differs from its former standby's.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ReturningPartition {
    /// The committed records at these offsets are missing or aborted there. Ascending.
    pub unshared: Vec<Range<Offset>>,
    /// The return keeps the log up to this offset, and copies the rest.
    pub kept_to: Offset,
}

/// The state of a mirrored topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum MirrorState {
    /// The topic follows its source, and is read-only.
    #[default]
    Copying,
    /// Copying has ended, and the topic is about to become writable.
    Promoting,
    /// The topic was promoted.
    Writable,
    /// The topic is read-only after [`Admin::begin_return`], and copies nothing yet.
    Returning,
}

/// A topic that is or was copied from another cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct MirroredTopic {
    /// The topic's name, in both clusters.
    pub name: String,
    /// The name of the source's section in the brokers' configuration.
    pub source: String,
    /// The source's cluster id.
    pub source_cluster_id: String,
    /// The topic's id at the source, if the source has topic ids.
    pub source_topic_id: Option<TopicId>,
    /// The mirror's state.
    pub state: MirrorState,
    /// Whether the promotion was made without the source.
    pub is_forced: bool,
    /// When the mirror was started.
    pub started_at: Timestamp,
    /// The age of the group offsets from this source; `None` before the first complete round, and once copying has ended.
    pub group_offsets_age: Option<Duration>,
    /// Why the last round of group offsets failed.
    pub group_offsets_error: Option<String>,
    /// The groups of this source whose offsets are not copied. Only administrators receive them.
    pub group_offsets_warnings: Vec<String>,
    /// The topics of this source that an earlier start selected by prefix, and that are missing or stale here. Only administrators
    /// receive them.
    pub source_warnings: Vec<String>,
    /// Why new partitions of the source were not added, or why the topic's settings can delete records that the source keeps.
    pub warning: Option<String>,
    /// Every partition, in order.
    pub partitions: Vec<MirroredPartition>,
    /// `None` if the source serves no restore points, or the promotion did not go back to one.
    pub restore_point: Option<MirrorRestorePoint>,
    /// How far back a forced promotion would go now; `None` if that is unknown, as during the first copy.
    pub failover_loss: Option<Duration>,
    /// Whether [`StartOptions::follows`] applies to the topic.
    pub is_followed: bool,
}

/// The newest moment of the source that a mirror has wholly copied.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct MirrorRestorePoint {
    /// `None` until the first one is copied.
    pub time: Option<Timestamp>,
    /// The same for all topics that share transactions.
    pub set: TopicId,
    /// Whether the topic takes part in transactions, with its records or as their input.
    pub has_transactions: bool,
    /// Why the point is old or missing. Only administrators receive it.
    pub delay: Option<String>,
}

/// One partition of a mirrored topic. A number is `None` while it is not known.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct MirroredPartition {
    /// The partition.
    pub partition: PartitionIndex,
    /// Its leader in this cluster.
    pub leader: Option<BrokerId>,
    /// The source's log start offset.
    pub source_start: Option<Offset>,
    /// The source's last known end.
    pub source_end: Option<Offset>,
    /// The first offset that is not copied and committed.
    pub copied_to: Option<Offset>,
    /// The time since the copy was last complete. It grows while the source does not respond.
    pub lag: Option<Duration>,
    /// The estimated time until the copy has caught up.
    pub time_left: Option<Duration>,
    /// Whether the copy works and follows the source closely, or has been promoted.
    pub is_caught_up: bool,
    /// The copied transactions that have not ended. A forced promotion aborts them.
    pub open_transactions: u32,
    /// The error that is being retried.
    pub error: Option<String>,
    /// Why the partition may halt, or does not catch up.
    pub warning: Option<String>,
    /// Why copying has stopped. It stays after a forced promotion.
    pub halt: Option<MirrorHalt>,
    /// The accepted gaps, in which the copy may lack records.
    pub gaps: Vec<Range<Offset>>,
    /// The first offset of the records that are produced in this cluster.
    pub promotion_offset: Option<Offset>,
    /// The first offset of each transaction that the promotion aborted, by producer id.
    pub aborted_transactions: BTreeMap<u64, Offset>,
    /// The partition's end at the restore point.
    pub restore_offset: Option<Offset>,
    /// The copied offsets that the promotion dropped.
    pub dropped: Option<Range<Offset>>,
}

/// Why a partition cannot be copied exactly.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct MirrorHalt {
    /// `trimmed`, `compacted`, `diverged`, `topic_replaced`, `topic_deleted`, `other_cluster`, `invalid_batch` or `compaction_ended`.
    pub kind: String,
    /// The first offset that was not copied.
    pub offset: Offset,
    /// The sentence for operators.
    pub message: String,
}

/// How far one call has advanced a promotion.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct PromotionProgress {
    /// Why the call must be repeated; empty once all the topics are writable.
    pub waiting_for: Vec<String>,
    /// The groups and topics that were not copied, and the settings that differ. Only the call that ends the copying returns them.
    pub warnings: Vec<String>,
}

impl MirroredPartition {
    /// The offsets that the source is known to hold beyond the copy. After a forced promotion, these are missing.
    pub fn lag_records(&self) -> Option<u64> {
        Some(self.source_end?.since(self.copied_to?.max(self.source_start.unwrap_or_default())))
    }
}

impl Admin {
    /// Creates mirrors of a source's topics, and resumes the halted partitions of existing ones. A topic that fails does not stop the
    /// others: see [`StartedMirror::error`].
    ///
    /// # Errors
    /// If the principal is not an administrator, a broker lacks the source's section, the source does not respond or has no topic
    /// with the prefix, or the request fails. The call can be repeated.
    pub async fn start_mirrors(
        &self,
        source: &str,
        topics: &TopicSelection,
        options: &StartOptions,
    ) -> Result<Vec<StartedMirror>, Error> {
        self.start(source, topics, options, control::ReturnStep::None).await
    }

    /// Like [`Admin::start_mirrors`], on a cluster whose standby `source` was promoted. A topic that the standby had copied becomes
    /// read-only, and [`StartedMirror::returning`] lists the records that only this cluster has. Save those.
    ///
    /// Repeat the call until no topic has [`StartedMirror::waiting_for`]. A forced promotion makes a returning topic writable again.
    ///
    /// # Errors
    /// As [`Admin::start_mirrors`].
    pub async fn begin_return(
        &self,
        source: &str,
        topics: &TopicSelection,
    ) -> Result<Vec<StartedMirror>, Error> {
        self.start(source, topics, &StartOptions::default(), control::ReturnStep::Begin).await
    }

    /// Makes returning topics mirrors of `source`. **The records that only this cluster has are dropped.**
    ///
    /// # Errors
    /// As [`Admin::start_mirrors`].
    pub async fn finish_return(
        &self,
        source: &str,
        topics: &TopicSelection,
    ) -> Result<Vec<StartedMirror>, Error> {
        self.start(source, topics, &StartOptions::default(), control::ReturnStep::Finish).await
    }

    async fn start(
        &self,
        source: &str,
        topics: &TopicSelection,
        options: &StartOptions,
        return_step: control::ReturnStep,
    ) -> Result<Vec<StartedMirror>, Error> {
        let Some((topics, prefix)) = topics.encode() else { return Ok(Vec::new()) };
        let (mut started, mut next) = (Vec::new(), Some(String::new()));
        while let Some(first_topic) = next {
            let request = control::StartMirrorsRequest {
                topics: topics.clone(),
                prefix: prefix.clone(),
                source: source.to_owned(),
                replicas: options.replicas,
                accepts_gaps: options.accepts_gaps,
                first_topic,
                return_step: return_step.into(),
                follows: options.follows,
            };
            let (page, _) = ask!(self, "start mirrors", StartMirrors, request);
            started.extend(page.topics.into_iter().map(decode_started));
            next = page.next_topic;
        }
        Ok(started)
    }

    /// Describes the selected mirrors that the principal may describe, by name. Promoted topics are included.
    ///
    /// # Errors
    /// If a named topic is not a mirror or may not be described, or the request fails.
    pub async fn describe_mirrors(&self, topics: &TopicSelection) -> Result<Vec<MirroredTopic>, Error> {
        let Some((topics, prefix)) = topics.encode() else { return Ok(Vec::new()) };
        let (mut described, mut next) = (Vec::<MirroredTopic>::new(), Some((String::new(), 0)));
        while let Some((first_topic, first_partition)) = next {
            let request = control::DescribeMirrorsRequest {
                topics: topics.clone(),
                prefix: prefix.clone(),
                first_topic,
                first_partition,
            };
            let (page, _) = ask!(self, "describe mirrors", DescribeMirrors, request);
            for sent in page.topics {
                let topic =
                    decode_topic(sent, &page.group_offsets, &page.source_warnings, page.advice.as_ref());
                match described.last_mut().filter(|last| last.name == topic.name) {
                    Some(last) => {
                        last.warning = last.warning.take().or(topic.warning);
                        last.failover_loss =
                            last.failover_loss.zip(topic.failover_loss).map(|(a, b)| a.max(b));
                        last.partitions.extend(topic.partitions);
                    }
                    None => described.push(topic),
                }
            }
            next = page.next_topic.map(|topic| (topic, page.next_partition));
        }
        Ok(described)
    }

    /// Advances the promotion of mirrors whose source's producers and consumers have stopped. No topic is promoted before all are
    /// completely copied.
    ///
    /// Repeat the call until [`PromotionProgress::waiting_for`] is empty: the topics are then writable.
    ///
    /// # Errors
    /// With [`ErrorCode::NotPossible`](crate::ErrorCode::NotPossible) if an obstacle needs an operator;
    /// if the principal is not an administrator, or the request fails.
    pub async fn promote_mirrors(&self, topics: &TopicSelection) -> Result<PromotionProgress, Error> {
        self.promote(topics, control::PromoteMirrorsRequest::default()).await
    }

    /// Like [`Admin::promote_mirrors`], but continues if the offsets of some groups cannot be copied, or the source hides topics.
    /// **Those groups may skip or repeat records.**
    ///
    /// # Errors
    /// As [`Admin::promote_mirrors`].
    pub async fn promote_mirrors_accepting_losses(
        &self,
        topics: &TopicSelection,
    ) -> Result<PromotionProgress, Error> {
        self.promote(topics, control::PromoteMirrorsRequest { accepts_losses: true, ..Default::default() })
            .await
    }

    /// Like [`Admin::promote_mirrors`], without asking the source. **Topics with transactions go back to their restore points, open
    /// transactions are aborted, and new records get the offsets of those that are missing.**
    ///
    /// # Errors
    /// If the principal is not an administrator, a named topic is not a mirror, or the request fails.
    pub async fn force_promote_mirrors(&self, topics: &TopicSelection) -> Result<PromotionProgress, Error> {
        self.promote(topics, control::PromoteMirrorsRequest { is_forced: true, ..Default::default() }).await
    }

    /// Like [`Admin::force_promote_mirrors`], but keeps the records after the restore points. **Transactions may be torn, and
    /// exactly-once jobs may repeat their output.**
    ///
    /// # Errors
    /// As [`Admin::force_promote_mirrors`].
    pub async fn force_promote_mirrors_keeping_all(
        &self,
        topics: &TopicSelection,
    ) -> Result<PromotionProgress, Error> {
        self.promote(
            topics,
            control::PromoteMirrorsRequest { is_forced: true, keeps_all: true, ..Default::default() },
        )
        .await
    }

    async fn promote(
        &self,
        topics: &TopicSelection,
        mode: control::PromoteMirrorsRequest,
    ) -> Result<PromotionProgress, Error> {
        let Some((topics, prefix)) = topics.encode() else { return Ok(PromotionProgress::default()) };
        let request = control::PromoteMirrorsRequest { topics, prefix, ..mode };
        let (sent, _) = ask!(self, "promote mirrors", PromoteMirrors, request);
        Ok(PromotionProgress {
            waiting_for: all_received(sent.waiting_for, sent.advice.as_ref()),
            warnings: all_received(sent.warnings, sent.advice.as_ref()),
        })
    }
}

impl TopicSelection {
    /// Returns a request's names and prefix; `None` if nothing is selected.
    fn encode(&self) -> Option<(Vec<String>, String)> {
        match self {
            TopicSelection::Named(names) => (!names.is_empty()).then(|| (names.clone(), String::new())),
            TopicSelection::Prefix(prefix) => Some((Vec::new(), prefix.clone())),
            TopicSelection::All => Some(Default::default()),
        }
    }
}

fn decode_started(sent: control::StartedMirror) -> StartedMirror {
    let control::StartedMirror {
        topic,
        partitions,
        is_new,
        resumed,
        notes,
        error,
        waiting_for,
        returning,
        is_deleted,
        advice,
    } = sent;
    let returning = returning.into_iter().map(|it| ReturningPartition {
        unshared: it.unshared.iter().map(decode_range).collect(),
        kept_to: Offset(it.kept_to),
    });
    StartedMirror {
        topic,
        partitions,
        is_new,
        resumed,
        notes,
        error: error.map(|error| received(error, advice.as_ref())),
        waiting_for,
        returning: returning.collect(),
        is_deleted,
    }
}

fn decode_range(sent: &control::OffsetRange) -> Range<Offset> {
    Offset(sent.from)..Offset(sent.to)
}

fn decode_topic(
    sent: control::MirroredTopic,
    groups: &BTreeMap<String, control::CopiedGroupOffsets>,
    warnings: &BTreeMap<String, control::SourceWarnings>,
    advice: Option<&Advice>,
) -> MirroredTopic {
    let is_copying = sent.state() == control::MirrorState::Copying;
    let groups = groups.get(&sent.source).filter(|_| is_copying).cloned().unwrap_or_default();
    let warnings = warnings.get(&sent.source).filter(|_| is_copying).cloned().unwrap_or_default();
    MirroredTopic {
        state: match sent.state() {
            control::MirrorState::Copying => MirrorState::Copying,
            control::MirrorState::Promoting => MirrorState::Promoting,
            control::MirrorState::Writable => MirrorState::Writable,
            control::MirrorState::Returning => MirrorState::Returning,
        },
        name: sent.name,
        source: sent.source,
        source_cluster_id: sent.source_cluster_id,
        source_topic_id: sent.source_topic_id.as_deref().and_then(TopicId::from_slice),
        is_forced: sent.is_forced,
        is_followed: sent.is_followed,
        started_at: Timestamp(sent.started_at),
        group_offsets_age: groups.age_ms.map(Duration::from_millis),
        group_offsets_error: groups.error,
        group_offsets_warnings: groups.warnings,
        source_warnings: all_received(warnings.sentences, advice),
        warning: sent.warning.map(|warning| received(warning, advice)),
        partitions: sent
            .partitions
            .into_iter()
            .map(|partition| decode_partition(partition, advice))
            .collect(),
        restore_point: sent.restore_point.map(|it| MirrorRestorePoint {
            time: it.time.map(Timestamp),
            set: TopicId::from_slice(&it.set).unwrap_or_default(),
            has_transactions: it.has_transactions,
            delay: it.delay,
        }),
        failover_loss: sent.failover_loss_ms.map(Duration::from_millis),
    }
}

fn decode_partition(sent: control::MirroredPartition, advice: Option<&Advice>) -> MirroredPartition {
    MirroredPartition {
        partition: PartitionIndex(sent.partition),
        leader: sent.leader.map(BrokerId),
        source_start: sent.source_start.map(Offset),
        source_end: sent.source_end.map(Offset),
        copied_to: sent.copied_to.map(Offset),
        lag: sent.lag_ms.map(Duration::from_millis),
        time_left: sent.time_left_ms.map(Duration::from_millis),
        is_caught_up: sent.is_caught_up,
        open_transactions: sent.open_transactions,
        error: sent.error.map(|error| received(error, advice)),
        warning: sent.warning,
        halt: sent.halt.map(|it| MirrorHalt {
            kind: it.kind,
            offset: Offset(it.offset),
            message: received(it.message, advice),
        }),
        gaps: sent.gaps.iter().map(decode_range).collect(),
        restore_offset: sent.restore_offset.map(Offset),
        dropped: sent.dropped.as_ref().map(decode_range),
        promotion_offset: sent.promotion_offset.map(Offset),
        aborted_transactions: sent.aborted.into_iter().map(|(id, first)| (id, Offset(first))).collect_map(),
    }
}
