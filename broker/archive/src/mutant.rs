//! Switches that disable safety rules, to prove that the simulator notices. Never on in production builds.

use std::cell::Cell;

std::thread_local! {
    pub(crate) static OMITS_ABORTED: Cell<bool> = const { Cell::new(false) };
    pub(crate) static KEEPS_ORPHANS: Cell<bool> = const { Cell::new(false) };
}

/// Makes objects built on this thread list no aborted transactions.
pub fn omit_aborted(omits: bool) {
    OMITS_ABORTED.set(omits);
}

/// Makes sweeps on this thread keep the objects of earlier leaders.
pub fn keep_orphans(keeps: bool) {
    KEEPS_ORPHANS.set(keeps);
}
