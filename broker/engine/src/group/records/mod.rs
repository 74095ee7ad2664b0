//! The records of the internal topic, as keys and values. A record without a value is a tombstone.
//!
//! ```text
//! key    | v | kind | group | member             of kinds 2, 3, 4 and 6
//!        | 1 | 1    | text  | text
//!        | v | kind | group                      of kinds 1, 9 and 10
//!        | v | kind | group | topic | partition  of kinds 5, 8, 11 and 12
//!        |   |      |       | 16    | u32
//!        | v | kind | group | topic | partition | producer id (i64)  of kind 7
//!        | v | kind                              of kind 0, the no-op record
//! value  | v | fields, in the order of the struct
//! ```
//! Little-endian. A text is `u16` bytes of UTF-8, an optional field a byte 0 or 1 before it, a set a `u32` count before
//! its elements, which ascend strictly. Partitions are a set of topics, each with the set of its partitions' numbers.
//! A value's version is 1, with these exceptions. A member has had a principal since version 2. A member of
//! Kafka's consumer protocol has version 3: the principal is optional there, and an optional pattern follows it.
//! A group with classic members has version 2, and more fields. A negative offset has version 2, and the same fields.
//! A share group has version 3, with the fields of version 1. Its members have version 4, with the fields of version 3.
//! Seven values can have a [`note`]: a group has its owner's name, both kinds of member have the time since which they run (`i64`),
//! an offset that a Kafka client committed has `kafka`,
//! one that a mirror copied has `copied`, one that is a stored start has `start`,
//! a current assignment has the epochs in which the member got its partitions,
//! a share partition has its initial offset and the count of records that reached the delivery limit,
//! and a hold has the partitions of its earlier resets.
//! Only a key's latest value counts, so compaction and a second replay change nothing.

mod assignment_epochs;
mod classic;
mod fields;
mod gaps;
mod hold;
mod pending;
mod share;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::{LeaderEpoch, Offset, ProducerId, Timestamp, TopicPartition, limits};

use super::assignment::Assignor;
use super::topics::{Partitions, TopicNames};
pub use crate::coordination::KeyValue;
use crate::coordination::note;
pub use classic::{ClassicMember, ClassicProtocol, MemberProtocol, Phase};
use fields::{FieldReader, Writer};
pub use gaps::{Loss, LossCause, Losses, Start, StartReader};
pub use hold::{Hold, HoldPhase, LastReset, LiveReset, Pause, Positions};
pub use pending::PendingOffset;
pub use share::{GivenUp, ShareRecord, ShareToken};

const VERSION: u8 = 1;
/// The version of a group with classic members.
const CLASSIC_VERSION: u8 = 2;
/// The version of a member record with a principal.
const MEMBER_VERSION: u8 = 2;
/// The version of a member record of [`MemberKind::Consumer`].
const CONSUMER_VERSION: u8 = 3;
/// The version of a share group.
const SHARE_GROUP_VERSION: u8 = 3;
/// The version of a member record of [`MemberKind::Share`].
const SHARE_MEMBER_VERSION: u8 = 4;
/// The version of a committed or pending offset that is negative.
const NEGATIVE_VERSION: u8 = 2;

/// The note of an offset that a Kafka client committed.
const KAFKA_CLIENT_NOTE: &[u8] = b"kafka";
/// The note of an offset that the coordinator stored as a start.
const START_NOTE: &[u8] = b"start";
/// The note of an offset that a mirror copied.
const COPIED_NOTE: &[u8] = b"copied";

/// The key of the no-op record, which has no value. A broker that commits one still leads.
pub const NO_OP_KEY: &[u8] = &[VERSION, 0];

/// Counts the assignments of a group; a member's epoch is the generation that it has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Generation(pub i32);

impl Generation {
    /// The epoch of a member that joins.
    pub const JOIN_EPOCH: Generation = Generation(0);
    /// The epoch of a member that leaves.
    pub const LEAVE_EPOCH: Generation = Generation(-1);
    /// The epoch of a static member that leaves temporarily.
    pub const STATIC_LEAVE_EPOCH: Generation = Generation(-2);

    /// Returns the next generation.
    #[must_use]
    pub fn next(self) -> Generation {
        Generation(self.0.checked_add(1).expect("a group sees fewer than 2^31 changes"))
    }
}

impl std::fmt::Display for Generation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// The protocol of a group's members. A group has members of one protocol. An empty group changes to the protocol of its first member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Protocol {
    /// Members send what they own with their heartbeats, and the coordinator assigns partitions.
    Native,
    /// Members join each generation together, and one of them assigns.
    Classic(ClassicProtocol),
    /// Members share partitions, which the coordinator assigns. No group changes to or from this protocol.
    Share,
}

impl Protocol {
    /// Returns the name that users see.
    pub fn name(&self) -> &'static str {
        match self {
            Protocol::Native => "native",
            Protocol::Classic(_) => "classic",
            Protocol::Share => "share",
        }
    }
}

/// A group's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupRecord {
    /// The group's generation.
    pub generation: Generation,
    /// The protocol of the group's members.
    pub protocol: Protocol,
    /// The assignor of this generation.
    pub assignor: Assignor,
    /// When the group was created.
    pub created_at: Timestamp,
    /// When its last member left; `None` if it has members.
    pub empty_since: Option<Timestamp>,
    /// The user that created it, whose quota it counts against. `None` from a release without owners.
    pub owner: Option<Arc<str>>,
}

/// The protocol through which a member sends its heartbeats.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum MemberKind {
    /// Quire's own protocol.
    #[default]
    Native,
    /// Kafka's consumer protocol (KIP-848).
    Consumer,
    /// Kafka's share protocol (KIP-932).
    Share,
}

/// A subscription by regular expression.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern {
    /// The regular expression, as the member sent it.
    pub source: Arc<str>,
    /// The topics that the member also subscribes to by name. Its other topics are matches.
    pub named: TopicNames,
}

/// The metadata and subscription of a member whose partitions the coordinator assigns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberRecord {
    /// The instance id of a static member.
    pub instance: Option<Arc<str>>,
    /// The member's rack.
    pub rack: Option<Arc<str>>,
    /// The client's name, for descriptions of the group.
    pub client: Arc<str>,
    /// The client's address.
    pub host: Arc<str>,
    /// Names of the topics that it subscribes to, existing or not, with the matches of its pattern.
    pub topics: TopicNames,
    /// The member's preferred assignor.
    pub assignor: Option<Assignor>,
    /// The session timeout, in whole milliseconds.
    pub session: Duration,
    /// The rebalance timeout, in whole milliseconds; at least the session timeout.
    pub rebalance: Duration,
    /// The only principal that may send its requests; `None` if an older release wrote the record.
    pub principal: Option<Arc<str>>,
    /// The member's protocol.
    pub kind: MemberKind,
    /// The pattern that it subscribes to. Native members have none.
    pub pattern: Option<Pattern>,
    /// Since when the member has been running; `None` if an older release wrote the record.
    pub running_since: Option<Timestamp>,
}

/// A native member's current assignment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CurrentAssignment {
    /// The member epoch; [`Generation::STATIC_LEAVE_EPOCH`] while a static member is away.
    pub epoch: Generation,
    /// The previous member epoch.
    pub previous: Generation,
    /// Counts the changes of this assignment.
    pub revision: u32,
    /// The partitions that the member owns and keeps.
    pub assigned: Partitions,
    /// The partitions that it must revoke, until it acknowledges that.
    pub revoking: Partitions,
    /// The member epoch in which it got each of these partitions, unless that is the current one.
    pub held_since: BTreeMap<TopicPartition, Generation>,
}

/// A group's committed offset for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The next record to be processed; 0 if `negative` is set.
    pub offset: Offset,
    /// The negative number that a Kafka client committed in place of an offset. Clients give these their own meanings.
    pub negative: Option<i64>,
    /// The leader epoch of the last processed record, if it is known.
    pub leader_epoch: Option<LeaderEpoch>,
    /// The client's metadata string.
    pub metadata: Arc<str>,
    /// The time of the commit.
    pub committed_at: Timestamp,
    /// Whether a Kafka client committed it. Kafka's tools store any number, also one that was copied from another cluster.
    pub is_by_kafka_client: bool,
    /// Whether the coordinator stored it as the partition's start. Such an offset does not show that the group commits.
    pub is_start: bool,
    /// Whether a mirror copied it from its source, and may replace it; or a restore from the archive.
    pub is_copied: bool,
}

impl CommittedOffset {
    /// Returns an offset that the coordinator commits itself.
    pub fn at(offset: Offset, committed_at: Timestamp) -> CommittedOffset {
        CommittedOffset {
            offset,
            negative: None,
            leader_epoch: None,
            metadata: Arc::default(),
            committed_at,
            is_by_kafka_client: false,
            is_start: false,
            is_copied: false,
        }
    }

    /// Returns the offset at which the coordinator starts a partition. On a mirror, the source's offset must be able to replace it.
    pub(super) fn start(offset: Offset, committed_at: Timestamp, is_mirror: bool) -> CommittedOffset {
        CommittedOffset {
            is_copied: is_mirror,
            is_start: !is_mirror,
            ..CommittedOffset::at(offset, committed_at)
        }
    }

    /// Returns whether the group or an operator has chosen this position.
    pub(super) fn is_own_position(&self) -> bool {
        self.negative.is_none() && !self.is_start
    }

    /// Returns the number that was committed.
    pub fn signed(&self) -> i64 {
        self.negative.unwrap_or(self.offset.0 as i64)
    }

    /// Returns the next record to be processed; `None` if a negative number was committed.
    pub fn position(&self) -> Option<Offset> {
        self.negative.is_none().then_some(self.offset)
    }

    /// Returns whether the group must start at the log start. KafkaJS commits −2 for that, the number that ListOffsets uses.
    pub fn is_log_start(&self) -> bool {
        self.negative == Some(-2)
    }

    fn version(&self) -> u8 {
        if self.negative.is_some() { NEGATIVE_VERSION } else { VERSION }
    }
}

/// A record of the internal topic. A `value` of `None` is a tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// A group's metadata.
    Group {
        /// The group id.
        group: Arc<str>,
        /// The group's metadata; `None` deletes it.
        value: Option<GroupRecord>,
    },
    /// A native member's metadata.
    Member {
        /// The group id.
        group: Arc<str>,
        /// The member id.
        member: Arc<str>,
        /// The member's metadata; `None` deletes it.
        value: Option<MemberRecord>,
    },
    /// A native member's target assignment in the group's generation.
    Target {
        /// The group id.
        group: Arc<str>,
        /// The member id.
        member: Arc<str>,
        /// The member's whole target assignment; `None` deletes it.
        value: Option<Partitions>,
    },
    /// A native member's current assignment.
    Current {
        /// The group id.
        group: Arc<str>,
        /// The member id.
        member: Arc<str>,
        /// The whole assignment.
        value: Option<CurrentAssignment>,
    },
    /// A classic member.
    Classic {
        /// The group id.
        group: Arc<str>,
        /// The member id.
        member: Arc<str>,
        /// The member's metadata and assignment.
        value: Option<ClassicMember>,
    },
    /// A committed offset.
    Offset {
        group: Arc<str>,
        partition: TopicPartition,
        /// The committed offset; `None` deletes it.
        value: Option<CommittedOffset>,
    },
    /// An offset of an open transaction.
    Pending {
        group: Arc<str>,
        partition: TopicPartition,
        /// The transaction's producer.
        producer: ProducerId,
        /// The pending offset; `None` deletes it.
        value: Option<PendingOffset>,
    },
    /// The state of a share partition.
    Share {
        group: Arc<str>,
        partition: TopicPartition,
        /// The state; `None` deletes it.
        value: Option<ShareRecord>,
    },
    /// A pause or a live reset.
    Hold {
        group: Arc<str>,
        /// The hold; `None` ends it.
        value: Option<Box<Hold>>,
    },
    /// The offsets that the last reset replaced.
    LastReset {
        group: Arc<str>,
        /// The reset; `None` deletes it.
        value: Option<Box<LastReset>>,
    },
    /// The start of a partition without a committed offset.
    Start {
        group: Arc<str>,
        partition: TopicPartition,
        /// The start; `None` deletes it.
        value: Option<Start>,
    },
    /// The records of a partition that the group has passed without processing them.
    Losses {
        group: Arc<str>,
        partition: TopicPartition,
        /// The losses; `None` deletes them.
        value: Option<Losses>,
    },
}

/// Why this release cannot decode a record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The key or value is truncated, or has trailing bytes.
    #[error("a group record's {0} has another length than it says")]
    Length(&'static str),
    /// The key or value has an unknown version.
    #[error(
        "a group record's {what} has version {version}, at most {known} is known; a newer broker wrote it"
    )]
    Version {
        /// The part of the record with the unknown version: the key or the value.
        what: &'static str,
        /// The version found in the record.
        version: u8,
        /// The highest version that this release knows.
        known: u8,
    },
    /// The records of the batch at this offset cannot be parsed.
    #[error("the batch at offset {0} holds no group records that this version can read")]
    Batch(Offset),
    /// A field has an invalid value.
    #[error("a group record has an impossible {0}")]
    Field(&'static str),
}

impl Record {
    /// Returns the record's group id.
    pub fn group(&self) -> &Arc<str> {
        match self {
            Record::Group { group, .. }
            | Record::Member { group, .. }
            | Record::Target { group, .. }
            | Record::Current { group, .. }
            | Record::Classic { group, .. }
            | Record::Pending { group, .. }
            | Record::Share { group, .. }
            | Record::Hold { group, .. }
            | Record::LastReset { group, .. }
            | Record::Start { group, .. }
            | Record::Losses { group, .. }
            | Record::Offset { group, .. } => group,
        }
    }

    /// Encodes the key and the value.
    pub fn encode(&self) -> KeyValue {
        let mut key = Writer(vec![VERSION]);
        let value = match self {
            Record::Group { group, value } => {
                key.put_u8(1).put_text(group);
                value.as_ref().map(encode_group)
            }
            Record::Member { group, member, value } => {
                key.put_u8(2).put_text(group).put_text(member);
                value.as_ref().map(encode_member)
            }
            Record::Target { group, member, value } => {
                key.put_u8(3).put_text(group).put_text(member);
                value.as_ref().map(encode_target)
            }
            Record::Current { group, member, value } => {
                key.put_u8(4).put_text(group).put_text(member);
                value.as_ref().map(encode_current)
            }
            Record::Offset { group, partition, value } => {
                key.put_u8(5).put_text(group).put_bytes(&partition.topic.0).put_u32(partition.partition.0);
                value.as_ref().map(encode_committed)
            }
            Record::Classic { group, member, value } => {
                key.put_u8(6).put_text(group).put_text(member);
                value.as_ref().map(classic::encode_member)
            }
            Record::Pending { group, partition, producer, value } => {
                key.put_u8(7).put_text(group).put_bytes(&partition.topic.0).put_u32(partition.partition.0);
                key.put_bytes(&producer.0.to_le_bytes());
                value.as_ref().map(pending::encode)
            }
            Record::Share { group, partition, value } => {
                key.put_u8(8).put_text(group).put_bytes(&partition.topic.0).put_u32(partition.partition.0);
                value.as_ref().map(share::encode)
            }
            Record::Hold { group, value } => {
                key.put_u8(9).put_text(group);
                value.as_deref().map(hold::encode_hold)
            }
            Record::LastReset { group, value } => {
                key.put_u8(10).put_text(group);
                value.as_deref().map(hold::encode_last_reset)
            }
            Record::Start { group, partition, value } => {
                key.put_u8(11).put_text(group).put_bytes(&partition.topic.0).put_u32(partition.partition.0);
                value.as_ref().map(gaps::encode_start)
            }
            Record::Losses { group, partition, value } => {
                key.put_u8(12).put_text(group).put_bytes(&partition.topic.0).put_u32(partition.partition.0);
                value.as_ref().map(gaps::encode_losses)
            }
        };
        (key.0.into(), value.map(|value| note::prepend_note(value.into(), &self.note())))
    }

    fn note(&self) -> Cow<'_, [u8]> {
        match self {
            Record::Group { value: Some(GroupRecord { owner: Some(owner), .. }), .. } => {
                owner.as_bytes().into()
            }
            Record::Offset { value: Some(CommittedOffset { is_by_kafka_client: true, .. }), .. } => {
                KAFKA_CLIENT_NOTE.into()
            }
            Record::Offset { value: Some(CommittedOffset { is_copied: true, .. }), .. } => COPIED_NOTE.into(),
            Record::Offset { value: Some(CommittedOffset { is_start: true, .. }), .. } => START_NOTE.into(),
            Record::Member { value: Some(MemberRecord { running_since: Some(since), .. }), .. }
            | Record::Classic { value: Some(ClassicMember { running_since: Some(since), .. }), .. } => {
                since.0.to_le_bytes().to_vec().into()
            }
            Record::Current { value: Some(current), .. } => assignment_epochs::encode(current).into(),
            Record::Share { value: Some(stored), .. } => share::encode_note(stored).into(),
            Record::Hold { value: Some(stored), .. } => hold::encode_note(stored).into(),
            _ => Cow::default(),
        }
    }

    /// Applies the record's note. Ignores one that this release does not know.
    fn with_note(mut self, note: &[u8]) -> Record {
        match &mut self {
            Record::Group { value: Some(group), .. } => {
                group.owner = std::str::from_utf8(note).ok().filter(|name| !name.is_empty()).map(Arc::from);
            }
            Record::Offset { value: Some(offset), .. } => {
                offset.is_by_kafka_client = note == KAFKA_CLIENT_NOTE;
                offset.is_copied = note == COPIED_NOTE;
                offset.is_start = note == START_NOTE;
            }
            Record::Member { value: Some(MemberRecord { running_since, .. }), .. }
            | Record::Classic { value: Some(ClassicMember { running_since, .. }), .. } => {
                *running_since = note.first_chunk().map(|bytes| Timestamp(i64::from_le_bytes(*bytes)));
            }
            Record::Current { value: Some(current), .. } => {
                current.held_since = assignment_epochs::decode(current, note)
            }
            Record::Share { value: Some(stored), .. } => share::apply_note(stored, note),
            Record::Hold { value: Some(stored), .. } => hold::apply_note(stored, note),
            _ => {}
        }
        self
    }

    /// Decodes a stored record. Never allocates for a length that the input does not back.
    ///
    /// # Errors
    /// If the bytes are malformed, or have a newer version.
    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Record, DecodeError> {
        let (value, note) = value.map(note::split_note).unzip();
        let mut key = FieldReader { rest: key, what: "key", version: VERSION };
        key.read_version(VERSION)?;
        let kind = key.read_u8()?;
        let group = key.read_text(limits::GROUP_ID_BYTES_MAX)?;
        let record = match kind {
            1 => Record::Group { group, value: decode_value(value, SHARE_GROUP_VERSION, decode_group)? },
            2 => Record::Member {
                group,
                member: key.read_member_id()?,
                value: decode_value(value, SHARE_MEMBER_VERSION, decode_member)?,
            },
            3 => Record::Target {
                group,
                member: key.read_member_id()?,
                value: decode_value(value, VERSION, |fields| fields.read_partitions())?,
            },
            4 => Record::Current {
                group,
                member: key.read_member_id()?,
                value: decode_value(value, VERSION, decode_current)?,
            },
            5 => Record::Offset {
                group,
                partition: key.read_partition()?,
                value: decode_value(value, NEGATIVE_VERSION, decode_committed)?,
            },
            6 => Record::Classic {
                group,
                member: key.read_member_id()?,
                value: decode_value(value, VERSION, classic::decode_member)?,
            },
            7 => Record::Pending {
                group,
                partition: key.read_partition()?,
                producer: ProducerId(
                    key.read_i64()?.try_into().map_err(|_| DecodeError::Field("producer id"))?,
                ),
                value: decode_value(value, NEGATIVE_VERSION, pending::decode)?,
            },
            8 => Record::Share {
                group,
                partition: key.read_partition()?,
                value: decode_value(value, VERSION, share::decode)?,
            },
            9 => {
                Record::Hold { group, value: decode_value(value, VERSION, hold::decode_hold)?.map(Box::new) }
            }
            10 => Record::LastReset {
                group,
                value: decode_value(value, VERSION, hold::decode_last_reset)?.map(Box::new),
            },
            11 => Record::Start {
                group,
                partition: key.read_partition()?,
                value: decode_value(value, VERSION, gaps::decode_start)?,
            },
            12 => Record::Losses {
                group,
                partition: key.read_partition()?,
                value: decode_value(value, VERSION, gaps::decode_losses)?,
            },
            _ => return Err(DecodeError::Field("kind")),
        };
        key.expect_end()?;
        Ok(record.with_note(note.unwrap_or_default()))
    }
}

fn encode_group(group: &GroupRecord) -> Vec<u8> {
    let (version, protocol) = match group.protocol {
        Protocol::Native => (VERSION, 1),
        Protocol::Classic(_) => (CLASSIC_VERSION, 2),
        Protocol::Share => (SHARE_GROUP_VERSION, 3),
    };
    let mut out = Writer(vec![version]);
    out.put_u32(group.generation.0 as u32).put_u8(protocol).put_u8(assignor_number(group.assignor));
    out.put_i64(group.created_at.0);
    out.put_option(group.empty_since, |out, since| out.put_i64(since.0));
    if let Protocol::Classic(protocol) = &group.protocol {
        classic::encode_protocol(&mut out, protocol);
    }
    out.0
}

fn decode_group(fields: &mut FieldReader<'_>) -> Result<GroupRecord, DecodeError> {
    let generation = fields.read_generation()?;
    if generation.0 < 0 {
        return Err(DecodeError::Field("generation"));
    }
    let protocol = fields.read_u8()?;
    Ok(GroupRecord {
        generation,
        assignor: fields.read_assignor()?,
        created_at: Timestamp(fields.read_i64()?),
        empty_since: fields.read_option(|fields| fields.read_i64().map(Timestamp))?,
        protocol: match (fields.version, protocol) {
            (VERSION, 1) => Protocol::Native,
            (CLASSIC_VERSION, 2) => Protocol::Classic(classic::decode_protocol(fields)?),
            (SHARE_GROUP_VERSION, 3) => Protocol::Share,
            _ => return Err(DecodeError::Field("protocol")),
        },
        owner: None,
    })
}

fn encode_member(member: &MemberRecord) -> Vec<u8> {
    let version = match (member.kind, &member.principal) {
        (MemberKind::Share, _) => SHARE_MEMBER_VERSION,
        (MemberKind::Consumer, _) => CONSUMER_VERSION,
        (MemberKind::Native, Some(_)) => MEMBER_VERSION,
        (MemberKind::Native, None) => VERSION,
    };
    let mut out = Writer(vec![version]);
    out.put_option(member.instance.as_ref(), |out, text| out.put_text(text));
    out.put_option(member.rack.as_ref(), |out, text| out.put_text(text));
    out.put_text(&member.client).put_text(&member.host).put_topic_names(&member.topics);
    out.put_option(member.assignor, |out, assignor| out.put_u8(assignor_number(assignor)));
    out.put_u32(member.session.as_millis() as u32).put_u32(member.rebalance.as_millis() as u32);
    if version >= CONSUMER_VERSION {
        out.put_option(member.principal.as_ref(), |out, text| out.put_text(text));
        out.put_option(member.pattern.as_ref(), |out, pattern| {
            out.put_text(&pattern.source).put_topic_names(&pattern.named)
        });
    } else if let Some(principal) = &member.principal {
        out.put_text(principal);
    }
    out.0
}

fn decode_member(fields: &mut FieldReader<'_>) -> Result<MemberRecord, DecodeError> {
    let instance = fields.read_option(|fields| fields.read_text(limits::GROUP_TEXT_BYTES_MAX))?;
    let rack = fields.read_option(|fields| fields.read_text(limits::GROUP_TEXT_BYTES_MAX))?;
    let client = fields.read_text(limits::GROUP_TEXT_BYTES_MAX)?;
    let host = fields.read_text(limits::GROUP_TEXT_BYTES_MAX)?;
    let topics = fields.read_topic_names()?.into();
    let assignor = fields.read_option(FieldReader::read_assignor)?;
    let session = Duration::from_millis(fields.read_u32()?.into());
    let rebalance = Duration::from_millis(fields.read_u32()?.into());
    let (kind, principal, pattern) = match fields.version {
        VERSION => (MemberKind::Native, None, None),
        MEMBER_VERSION => (MemberKind::Native, Some(fields.read_text(limits::PRINCIPAL_BYTES_MAX)?), None),
        version => {
            let kind = if version == CONSUMER_VERSION { MemberKind::Consumer } else { MemberKind::Share };
            let principal = fields.read_option(|fields| fields.read_text(limits::PRINCIPAL_BYTES_MAX))?;
            (kind, principal, fields.read_option(decode_pattern)?)
        }
    };
    Ok(MemberRecord {
        instance,
        rack,
        client,
        host,
        topics,
        assignor,
        session,
        rebalance,
        principal,
        kind,
        pattern,
        running_since: None,
    })
}

fn decode_pattern(fields: &mut FieldReader<'_>) -> Result<Pattern, DecodeError> {
    Ok(Pattern {
        source: fields.read_text(limits::GROUP_PATTERN_BYTES_MAX)?,
        named: fields.read_topic_names()?.into(),
    })
}

fn encode_target(target: &Partitions) -> Vec<u8> {
    let mut out = Writer(vec![VERSION]);
    out.put_partitions(target);
    out.0
}

fn encode_current(current: &CurrentAssignment) -> Vec<u8> {
    let mut out = Writer(vec![VERSION]);
    out.put_u32(current.epoch.0 as u32).put_u32(current.previous.0 as u32).put_u32(current.revision);
    out.put_partitions(&current.assigned).put_partitions(&current.revoking);
    out.0
}

fn decode_current(fields: &mut FieldReader<'_>) -> Result<CurrentAssignment, DecodeError> {
    let current = CurrentAssignment {
        epoch: fields.read_generation()?,
        previous: fields.read_generation()?,
        revision: fields.read_u32()?,
        assigned: fields.read_partitions()?,
        revoking: fields.read_partitions()?,
        held_since: BTreeMap::new(),
    };
    if !current.assigned.is_disjoint(&current.revoking) {
        return Err(DecodeError::Field("partition, kept and given up"));
    }
    Ok(current)
}

fn encode_committed(committed: &CommittedOffset) -> Vec<u8> {
    let mut out = Writer(vec![committed.version()]);
    out.put_committed(committed);
    out.0
}

fn decode_committed(fields: &mut FieldReader<'_>) -> Result<CommittedOffset, DecodeError> {
    let number = fields.read_i64()?;
    if (number < 0) != (fields.version == NEGATIVE_VERSION) {
        return Err(DecodeError::Field("offset"));
    }
    Ok(CommittedOffset {
        offset: Offset(number.max(0) as u64),
        negative: (number < 0).then_some(number),
        leader_epoch: fields.read_option(|fields| fields.read_u32().map(LeaderEpoch))?,
        metadata: fields.read_text(limits::COMMIT_METADATA_BYTES_MAX)?,
        committed_at: Timestamp(fields.read_i64()?),
        is_by_kafka_client: false,
        is_start: false,
        is_copied: false,
    })
}

fn decode_value<T>(
    value: Option<&[u8]>,
    known: u8,
    decode: impl Fn(&mut FieldReader<'_>) -> Result<T, DecodeError>,
) -> Result<Option<T>, DecodeError> {
    let Some(value) = value else { return Ok(None) };
    let mut fields = FieldReader { rest: value, what: "value", version: VERSION };
    fields.read_version(known)?;
    let decoded = decode(&mut fields)?;
    fields.expect_end()?;
    Ok(Some(decoded))
}

fn assignor_number(assignor: Assignor) -> u8 {
    match assignor {
        Assignor::Range => 1,
        Assignor::RoundRobin => 2,
        Assignor::Sticky => 3,
    }
}
