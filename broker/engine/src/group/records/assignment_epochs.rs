//! The note of a current assignment: the member epoch in which the member got each partition.
//!
//! ```text
//! | count | epoch |    repeated, for the assigned partitions and then the revoking ones, in their order
//! | u32   | i32   |
//! ```
//! A partition that the note does not cover counts from the current epoch, which only rejects more commits. That happens
//! after a release without this note has written the record, and beyond [`RUNS_MAX`].

use std::collections::BTreeMap;

use quire_protocol::{CollectBTree, TopicPartition};

use super::{CurrentAssignment, FieldReader, Generation, VERSION, Writer};

/// The most runs of equal epochs that are stored: a note has a 16-bit length, and a run takes 8 bytes.
const RUNS_MAX: usize = u16::MAX as usize / 8;

pub(super) fn encode(current: &CurrentAssignment) -> Vec<u8> {
    if current.held_since.is_empty() {
        return Vec::new();
    }
    let epochs: Vec<_> = current.held_partitions().map(|id| current.assignment_epoch(id)).collect();
    let mut out = Writer(Vec::new());
    for run in epochs.chunk_by(Generation::eq).take(RUNS_MAX) {
        out.put_u32(run.len() as u32).put_u32(run[0].0 as u32);
    }
    out.0
}

/// Returns [`CurrentAssignment::held_since`].
pub(super) fn decode(current: &CurrentAssignment, note: &[u8]) -> BTreeMap<TopicPartition, Generation> {
    let mut fields = FieldReader { rest: note, what: "note", version: VERSION };
    let runs = std::iter::from_fn(|| fields.read_u32().ok().zip(fields.read_generation().ok()));
    let epochs = runs.flat_map(|(count, epoch)| std::iter::repeat_n(epoch, count as usize));
    current.held_partitions().copied().zip(epochs).filter(|(_, epoch)| *epoch < current.epoch).collect_map()
}
