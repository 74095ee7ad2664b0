//! The committed group state in the offsets topic. Coordinators' responses are checked against it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quire_engine::group::records::{
    CurrentAssignment, DecodeError, GroupRecord, KeyValue, NO_OP_KEY, Protocol,
};
use quire_engine::group::request::MemberRef;
use quire_engine::group::{Generation, GroupSettings, Groups, Partitions, Record, Topics};
use quire_engine::machine::ReplicatedMachine;
use quire_protocol::batch::{BatchHeader, RecordView, Records};
use quire_protocol::frame::{FrameHeader, HEADER_LEN};
use quire_protocol::{Offset, PartitionIndex, TopicId, TopicPartition};
use quire_shard::PartitionHandle;
use quire_storage::{ReadError, Residency};

use super::invariants::Violation;

const READ_BYTES: usize = 1024 * 1024;

/// Offsets of a group.
pub type Offsets = BTreeMap<TopicPartition, u64>;

/// The committed state of all groups.
#[derive(Debug, Default)]
pub struct GroupLog {
    /// For each log: the offset read so far, and the highest high watermark.
    read: BTreeMap<TopicPartition, (Offset, Offset)>,
    groups: BTreeMap<Arc<str>, GroupState>,
    /// The topics of the offsets that were removed.
    pub forgotten_topics: BTreeSet<TopicId>,
}

#[derive(Debug, Default)]
struct GroupState {
    /// The group's partition of the offsets topic.
    kept_in: Option<TopicPartition>,
    members: BTreeMap<Arc<str>, CurrentAssignment>,
    classic_members: BTreeSet<Arc<str>>,
    generation: Generation,
    /// Whether the group's members may commit lower offsets.
    is_classic: bool,
    conversions: u64,
    offsets: Offsets,
    /// The offsets that a coordinator reported as committed.
    reported: Offsets,
}

impl GroupLog {
    /// Reads the newly committed records of a replica of the offsets topic.
    pub fn read_new_commits(&mut self, handle: &PartitionHandle) -> Result<(), Violation> {
        let (read, shown) = self.read.entry(handle.id()).or_default();
        let high = handle.reader().high_watermark();
        *shown = high.max(*shown);
        if *read >= high {
            return Ok(());
        }
        // If this replica is damaged, another provides the records.
        let Ok(batches) = read_batches(handle, *read, high) else { return Ok(()) };
        *read = high;
        for batch in batches {
            self.apply_batch(handle.id(), batch).map_err(|what| Violation::Group { what })?;
        }
        Ok(())
    }

    fn apply_batch(&mut self, id: TopicPartition, batch: Vec<KeyValue>) -> Result<(), String> {
        let mut changed = BTreeSet::new();
        for (key, value) in batch.iter().filter(|(key, _)| key != NO_OP_KEY) {
            let record = Record::decode(key, value.as_deref()).map_err(|error| error.to_string())?;
            let state = self.groups.entry(record.group().clone()).or_default();
            if *state.kept_in.get_or_insert(id) != id {
                return Err(format!("{} is kept in {id} too", record.group()));
            }
            match record {
                Record::Current { group, member, value: Some(current) } => {
                    changed.insert(group);
                    state.members.insert(member, current);
                }
                Record::Current { member, value: None, .. } => drop(state.members.remove(&member)),
                Record::Classic { member, value: Some(_), .. } => _ = state.classic_members.insert(member),
                Record::Classic { member, value: None, .. } => _ = state.classic_members.remove(&member),
                Record::Group { group, value } => {
                    let is_classic = |value: &GroupRecord| matches!(value.protocol, Protocol::Classic(_));
                    let was_classic =
                        std::mem::replace(&mut state.is_classic, value.as_ref().is_some_and(is_classic));
                    state.conversions +=
                        u64::from(was_classic != state.is_classic && !state.members.is_empty());
                    let generation = value.map_or(Generation::JOIN_EPOCH, |value| value.generation);
                    let before = std::mem::replace(&mut state.generation, generation);
                    if generation < before && generation != Generation::JOIN_EPOCH {
                        return Err(format!("{group}: generation {generation} follows {before}"));
                    }
                }
                Record::Offset { partition, value: Some(committed), .. } => {
                    let offset = committed.offset.0;
                    let before = state.offsets.insert(partition, offset).unwrap_or(0);
                    if !state.is_classic && before > offset {
                        return Err(format!(
                            "the offset of {partition} goes back in the log, from {before} to {offset}"
                        ));
                    }
                }
                // No operator resets a group here, and members with topic ids need no reset after a deletion.
                Record::Hold { group, value: Some(_) } => {
                    return Err(format!("the coordinator moves {group}"));
                }
                // The offset was removed because its topic was deleted.
                Record::Offset { partition, value: None, .. } => {
                    self.forgotten_topics.insert(partition.topic);
                    state.offsets.remove(&partition);
                    state.reported.remove(&partition);
                }
                _ => {}
            }
        }
        for group in changed {
            let state = &self.groups[&group];
            let mut held = Partitions::new();
            let mut owned = state.members.values().flat_map(|has| has.assigned.iter().chain(&has.revoking));
            if let Some(twice) = owned.find(|partition| !held.insert(**partition)) {
                return Err(format!("{twice} has two owners in the log of {group}"));
            }
        }
        Ok(())
    }

    pub fn generation(&self, group: &str) -> Option<Generation> {
        Some(self.groups.get(group)?.generation)
    }

    /// Whether the group's members assign the partitions themselves.
    pub fn is_classic(&self, group: &str) -> bool {
        self.groups.get(group).is_some_and(|state| state.is_classic)
    }

    /// How often a group with members changed its protocol.
    pub fn conversions(&self) -> u64 {
        self.groups.values().map(|state| state.conversions).sum()
    }

    /// A member's epoch; in a classic group, the generation.
    pub fn member_epoch(&self, group: &str, member: &str) -> Option<Generation> {
        let state = self.groups.get(group)?;
        if state.is_classic { Some(state.generation) } else { Some(state.members.get(member)?.epoch) }
    }

    /// Whether the sender is a classic member of a mixed group, and has held the partition since the earlier epoch that it sends.
    pub fn has_classic_member_kept(
        &self,
        group: &str,
        sender: &MemberRef,
        partition: TopicPartition,
    ) -> bool {
        let state =
            self.groups.get(group).filter(|it| !it.is_classic && it.classic_members.contains(&sender.member));
        let Some(current) = state.and_then(|state| state.members.get(&sender.member)) else { return false };
        current
            .held_since
            .get(&partition)
            .is_some_and(|since| (*since..current.epoch).contains(&sender.epoch))
    }

    /// The assignments of a group, by member id.
    pub fn members(&self, group: &str) -> BTreeMap<Arc<str>, CurrentAssignment> {
        self.groups.get(group).map(|state| state.members.clone()).unwrap_or_default()
    }

    /// The offsets that a coordinator reported as committed.
    pub fn acked_offsets(&self, group: &str) -> Offsets {
        self.groups.get(group).map(|state| state.reported.clone()).unwrap_or_default()
    }

    /// Checks that the log has an offset that was reported as committed, or a later one.
    pub fn check_acked_offset(
        &mut self,
        group: &Arc<str>,
        partition: TopicPartition,
        offset: u64,
    ) -> Result<(), Violation> {
        let state = self.groups.entry(group.clone()).or_default();
        let is_known = state.kept_in.is_some_and(|id| {
            let (read, shown) = self.read[&id];
            read >= shown
        });
        let is_missing = state.offsets.get(&partition).is_none_or(|committed| *committed < offset);
        if is_known && is_missing {
            let what = format!("{group} was told that {offset} of {partition} is committed, and it is not");
            return Err(Violation::Group { what });
        }

        let reported = state.reported.entry(partition).or_default();
        *reported = offset.max(*reported);
        Ok(())
    }
}

/// The group's partition of the offsets topic.
pub fn partition_of(group: &str, partitions: usize) -> PartitionIndex {
    PartitionIndex((group.len() % partitions.max(1)) as u32)
}

/// Rebuilds the groups from their records.
///
/// # Errors
/// If a record cannot be decoded.
pub fn replay_groups(
    batches: &[Vec<KeyValue>],
    settings: GroupSettings,
    topics: Arc<Topics>,
) -> Result<Groups, DecodeError> {
    let mut groups = Groups::new(settings, topics);
    for (key, value) in batches.iter().flatten().filter(|(key, _)| key != NO_OP_KEY) {
        let Ok(()) = groups.apply(&Record::decode(key, value.as_deref())?);
    }
    Ok(groups)
}

/// Reads the records between two offsets, batch by batch.
///
/// # Errors
/// If the log cannot be read.
pub fn read_batches(
    handle: &PartitionHandle,
    from: Offset,
    below: Offset,
) -> Result<Vec<Vec<KeyValue>>, ReadError> {
    let (mut next, mut batches) = (from, Vec::new());
    while next < below {
        let slice = handle.reader().read(next, READ_BYTES, below, Residency::Any)?;
        let mut bytes: Bytes = slice.frames.concat().into();
        while !bytes.is_empty() {
            let frame = FrameHeader::parse(&bytes).expect("a reader serves frames that it has checked");
            let batch = bytes.split_to(frame.frame_len()).split_off(HEADER_LEN);
            let header = BatchHeader::parse(&batch).expect("it was checked when it was appended");
            let records = Records::open(&header, &batch).expect("a coordinator's own batch");
            let record = |record: Result<RecordView, _>| {
                let record = record.expect("a coordinator's own record");
                (record.key.unwrap_or_default(), record.value)
            };
            batches.push(records.map(record).collect());
        }
        assert!(slice.next_offset > next, "{}: no batch from {next} on ends by {below}", handle.id());
        next = slice.next_offset;
    }
    Ok(batches)
}
