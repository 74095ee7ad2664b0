//! Switches that disable safety rules, to prove that the simulator notices. Never on in production builds.

use std::cell::Cell;

std::thread_local! {
    static KEEPS_FILES: Cell<bool> = const { Cell::new(false) };
    static FORGETS_SYNCED_END: Cell<bool> = const { Cell::new(false) };
    static DELETES_BEFORE_REFETCH: Cell<bool> = const { Cell::new(false) };
    static DROPS_MARKERS_EARLY: Cell<bool> = const { Cell::new(false) };
    static MAPS_ABORTED_KEYS: Cell<bool> = const { Cell::new(false) };
    static RECORDS_ARE_DAMAGE: Cell<bool> = const { Cell::new(false) };
    static STABLE_AT_APPEND: Cell<bool> = const { Cell::new(false) };
    static DELETES_OPEN_TRANSACTIONS: Cell<bool> = const { Cell::new(false) };
    static IGNORES_COPIED_MARKERS: Cell<bool> = const { Cell::new(false) };
    static COPIES_ARE_COMPACTED: Cell<bool> = const { Cell::new(false) };
    static DROPS_LIVE_ENTRIES: Cell<bool> = const { Cell::new(false) };
    static SKIPS_VOID_ENTRIES: Cell<bool> = const { Cell::new(false) };
    static CHECKPOINTS_JOURNALED_FRAMES: Cell<bool> = const { Cell::new(false) };
    static KEEPS_CUT_MARKERS: Cell<bool> = const { Cell::new(false) };
}

/// Makes logs opened on this thread keep writing to files whose sync failed.
pub fn keep_failed_files(keeps: bool) {
    KEEPS_FILES.set(keeps);
}

pub(crate) fn keeps_failed_files() -> bool {
    KEEPS_FILES.get()
}

/// Makes logs closed on this thread without a checkpoint omit the note of their synced end.
pub fn forget_synced_end(forgets: bool) {
    FORGETS_SYNCED_END.set(forgets);
}

pub(crate) fn forgets_synced_end() -> bool {
    FORGETS_SYNCED_END.get()
}

/// Makes compactions on this thread remove a marker with its records, even if a replica lacks it.
pub fn drop_markers_early(drops: bool) {
    DROPS_MARKERS_EARLY.set(drops);
}

pub(crate) fn drops_markers_early() -> bool {
    DROPS_MARKERS_EARLY.get()
}

/// Makes compactions on this thread let aborted records replace earlier records of their keys.
pub fn map_aborted_keys(maps: bool) {
    MAPS_ABORTED_KEYS.set(maps);
}

pub(crate) fn maps_aborted_keys() -> bool {
    MAPS_ABORTED_KEYS.get()
}

/// Whether lookups by time on this thread report malformed records in an intact frame as damage of the log. This leaves out the
/// rule `RecordsAreNotDamage`.
pub fn treat_records_as_damage(treats: bool) {
    RECORDS_ARE_DAMAGE.set(treats);
}

pub(crate) fn treats_records_as_damage() -> bool {
    RECORDS_ARE_DAMAGE.get()
}

/// Whether logs that this thread resets delete their segments at once, instead of setting them aside.
pub fn delete_before_refetch(deletes: bool) {
    DELETES_BEFORE_REFETCH.set(deletes);
}

pub(crate) fn deletes_before_refetch() -> bool {
    DELETES_BEFORE_REFETCH.get()
}

/// Whether logs on this thread move the last stable offset when a marker is appended, before it is committed.
pub fn make_stable_at_append(is_early: bool) {
    STABLE_AT_APPEND.set(is_early);
}

pub(crate) fn is_stable_at_append() -> bool {
    STABLE_AT_APPEND.get()
}

/// Whether retention and trims on this thread ignore the last stable offset.
pub fn delete_open_transactions(deletes: bool) {
    DELETES_OPEN_TRANSACTIONS.set(deletes);
}

pub(crate) fn deletes_open_transactions() -> bool {
    DELETES_OPEN_TRANSACTIONS.get()
}

/// Whether a transaction stays ended when a truncation on this thread removes its marker.
pub fn keep_cut_markers(keeps: bool) {
    KEEPS_CUT_MARKERS.set(keeps);
}

pub(crate) fn keeps_cut_markers() -> bool {
    KEEPS_CUT_MARKERS.get()
}

/// Whether copied markers leave their transactions open in logs on this thread.
pub fn ignore_copied_markers(ignores: bool) {
    IGNORES_COPIED_MARKERS.set(ignores);
}

pub(crate) fn ignores_copied_markers() -> bool {
    IGNORES_COPIED_MARKERS.get()
}

/// Whether logs on this thread give copied frames the flag of compacted ones too.
pub fn flag_copies_as_compacted(flags: bool) {
    COPIES_ARE_COMPACTED.set(flags);
}

pub(crate) fn flags_copies_as_compacted() -> bool {
    COPIES_ARE_COMPACTED.get()
}

/// Whether commits of the journal on this thread move its tail past entries whose segments are not synced.
pub fn drop_live_entries(drops: bool) {
    DROPS_LIVE_ENTRIES.set(drops);
}

pub(crate) fn drops_live_entries() -> bool {
    DROPS_LIVE_ENTRIES.get()
}

/// Whether logs that are created on this thread leave the journal's entries of an earlier log valid.
pub fn skip_void_entries(skips: bool) {
    SKIPS_VOID_ENTRIES.set(skips);
}

pub(crate) fn skips_void_entries() -> bool {
    SKIPS_VOID_ENTRIES.get()
}

/// Whether checkpoints on this thread cover frames that are durable only in the journal.
pub fn checkpoint_journaled_frames(covers: bool) {
    CHECKPOINTS_JOURNALED_FRAMES.set(covers);
}

pub(crate) fn checkpoints_journaled_frames() -> bool {
    CHECKPOINTS_JOURNALED_FRAMES.get()
}
