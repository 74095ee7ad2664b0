//! Counts the records that a resumed run of `quire produce` would write a second time.

use quire_command::output::counted;

/// The records from the resume line on that are stored, or may be.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Doubling {
    /// Whether an earlier line has failed, or is still in flight.
    pub(super) is_past_resume_line: bool,
    pub(super) acknowledged: u64,
    /// Records that failed with an unknown outcome.
    unknown: u64,
}

impl Doubling {
    pub(super) fn on_ack(&mut self) {
        self.acknowledged += u64::from(self.is_past_resume_line);
    }

    pub(super) fn on_failure(&mut self, is_outcome_unknown: bool) {
        self.is_past_resume_line = true;
        self.unknown += u64::from(is_outcome_unknown);
    }

    /// Returns the warnings that must follow the advice to resume. Records with ids need none.
    pub(super) fn warnings(self, has_ids: bool) -> impl Iterator<Item = String> {
        let warnings = [
            (self.unknown, "from that line on may be stored: resuming can write them twice"),
            (self.acknowledged, "after it acknowledged too: resuming writes them twice"),
        ];
        let due = warnings.into_iter().filter(move |(records, _)| *records > 0 && !has_ids);
        due.map(|(records, warning)| format!("{} {warning}", counted(records, "record")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_outcome_behind_a_rejected_line_is_reported() {
        let mut doubling = Doubling::default();
        doubling.on_ack();
        doubling.on_failure(false);
        assert_eq!(doubling.warnings(false).count(), 0);

        doubling.on_failure(true);
        assert_eq!(
            doubling.warnings(false).collect::<Vec<_>>(),
            ["1 record from that line on may be stored: resuming can write them twice"]
        );
    }
}
