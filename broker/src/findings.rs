//! Conditions that an operator should know about. Each is logged when it starts and when it ends, and shown
//! by `quire cluster status` in between.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_base::RESOLVED_TARGET;
use quire_protocol::sync::lock;

/// One condition to report to operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Finding {
    /// A short sentence that stays the same while the condition lasts.
    pub(crate) summary: String,
    /// Current figures, and what to do.
    pub(crate) detail: String,
    /// Whether the cluster is harmed unless an operator acts.
    pub(crate) needs_action: bool,
}

/// The health check that reported a condition to operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HealthCheck {
    ArchiveTakeover,
    ArchiveUploads,
    ArchiveUsers,
    CopiedArchive,
    CopiedTransactions,
    DroppedRecords,
    RestorePoints,
    Journal,
    LastRun,
    Links,
    Mirrors,
    Outages,
    Rebuild,
    Reserve,
    Resources,
    RoundTrips,
    Traces,
    Transactions,
    UncleanElections,
}

/// The current findings of one broker. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Findings(Arc<Mutex<BTreeMap<HealthCheck, Vec<Finding>>>>);

/// Shows a duration in one unit: `29 minutes`.
pub(crate) struct RoundedDuration(pub(crate) Duration);

impl Findings {
    /// Replaces the findings of one check.
    pub(crate) fn report(&self, check: HealthCheck, now: Vec<Finding>) {
        let mut all = lock(&self.0);
        let before = all.entry(check).or_default();
        for Finding { summary, .. } in findings_not_in(before, &now) {
            tracing::info!(target: RESOLVED_TARGET, "no longer reported: {summary}");
        }
        for Finding { summary, detail, needs_action } in findings_not_in(&now, before) {
            match needs_action {
                true => tracing::error!("{summary}: {detail}"),
                false => tracing::warn!("{summary}: {detail}"),
            }
        }
        *before = now;
    }

    pub(crate) fn of(&self, check: HealthCheck) -> Vec<Finding> {
        lock(&self.0).get(&check).cloned().unwrap_or_default()
    }

    pub(crate) fn all(&self) -> Vec<Finding> {
        lock(&self.0).values().flatten().cloned().collect()
    }
}

fn findings_not_in<'a>(these: &'a [Finding], others: &'a [Finding]) -> impl Iterator<Item = &'a Finding> {
    these.iter().filter(|finding| others.iter().all(|other| other.summary != finding.summary))
}

impl fmt::Display for RoundedDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(u64, &str); 3] = [(24 * 3600, "days"), (3600, "hours"), (60, "minutes")];
        let seconds = self.0.as_secs();
        let (unit, name) = UNITS.into_iter().find(|(unit, _)| seconds >= 2 * unit).unwrap_or((1, "seconds"));
        write!(f, "{} {name}", seconds / unit)
    }
}
