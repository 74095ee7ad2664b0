//! Decides whether a hole may be filled with the frames of a replica that has compacted differently.
//!
//! ```text
//!   this log    k=1 ····░░░░░░░░░░····      ░░░░░░░░░░··············      ░ hole
//!   source      ······················      ·· k=1 ········ k=null ·
//!               the source has removed      this log has removed
//!               the tombstone in the hole   the tombstone behind it
//! ```
//! In both cases the deleted value would return, and a transaction would lose its marker the same way. Neither happens if each log is
//! compacted beyond the other's removals. That is the normal state, because tombstones and markers wait for the other replicas.

use quire_protocol::Offset;

use crate::mutant::{self, Mutant};

/// A log with a hole, and the replica that has sent frames for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Substitution {
    /// The first offset that the frames stand for.
    pub from: Offset,
    /// The log may lack tombstones and markers below this offset.
    pub removed_to: Offset,
    /// No record of the log below this offset is aborted, or replaced by another below it.
    pub compacted_to: Offset,
    /// The source's `removed_to`.
    pub source_removed_to: Offset,
    /// The source's `compacted_to`.
    pub source_compacted_to: Offset,
}

impl Substitution {
    /// Returns whether every record of the repaired log would keep the tombstone or marker that it needs.
    pub fn is_safe(&self) -> bool {
        let covers_own_records = self.source_removed_to <= self.from.max(self.compacted_to);
        let covers_sent_records = self.removed_to <= self.from.max(self.source_compacted_to);
        (covers_own_records && covers_sent_records) || mutant::is_on(Mutant::SubstituteBeyondRemovals)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_safe(from: u64, own: [u64; 2], source: [u64; 2]) -> bool {
        let ([removed_to, compacted_to], [source_removed_to, source_compacted_to]) =
            (own.map(Offset), source.map(Offset));
        Substitution { from: Offset(from), removed_to, compacted_to, source_removed_to, source_compacted_to }
            .is_safe()
    }

    #[test]
    fn each_log_must_be_compacted_beyond_the_removals_of_the_other_unless_the_hole_is() {
        let ahead = [50, 80];
        for (from, behind, expected) in
            [(10, [0, 49], false), (10, [0, 50], true), (49, [0, 0], false), (50, [0, 0], true)]
        {
            assert_eq!(
                [is_safe(from, ahead, behind), is_safe(from, behind, ahead)],
                [expected; 2],
                "{from} {behind:?}"
            );
        }
    }
}
