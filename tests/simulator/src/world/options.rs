//! The parameters of a run, which follow from its seed.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_protocol::BrokerId;

use super::super::rng::Rng;
use super::extra_faults::{self, ExtraFault};
use super::transactions::TransactionOptions;
use super::{
    FIRST_ARCHIVE_SEED, FIRST_DELETION_SEED, FIRST_MIRROR_SEED, JOURNAL_SEED_BIT, SESSION_TIMEOUT, archive,
    first_copies, members, repairs, writers,
};

/// The parameters of a run, derived from its seed.
#[derive(Debug, Clone)]
pub struct Options {
    pub(super) seed: u64,
    pub(super) brokers: u32,
    pub(super) clients: u32,
    /// How many writers race with conditional appends.
    pub(super) writers: u32,
    /// The transactional producers and their topics, if the run has any.
    pub(super) transactions: Option<TransactionOptions>,
    /// Whether a compacted topic is moved, while its replicas compact at different times.
    pub(super) has_first_copies: bool,
    /// Whether a topic is mirrored from another cluster.
    pub(super) has_mirror: bool,
    /// Whether topics are soft-deleted, undeleted and purged.
    pub(super) has_deletions: bool,
    pub(super) archive: Option<archive::ArchiveOptions>,
    /// The settings of the initial topics.
    pub(super) topics: Vec<BTreeMap<String, String>>,
    /// Mean time between faults.
    pub(super) fault_every: Duration,
    /// The broker whose logs get bit flips.
    pub(super) damaged: Option<BrokerId>,
    /// Whether replicas fill their holes from each other.
    pub(super) repairs_holes: bool,
    /// How many members each group has.
    pub(super) groups: Vec<u32>,
    /// Whether the processes of those members are classic or native by turns.
    pub(super) mixes_protocols: bool,
    /// Faults in addition to those of every run.
    pub(super) extra_faults: Vec<ExtraFault>,
    /// A broker is fenced after so long without a heartbeat.
    pub(super) session: Duration,
    /// Whether wall clocks drift.
    pub(super) drifts: bool,
}

impl Options {
    /// Derives the options from a seed.
    pub fn from_seed(seed: u64) -> Options {
        let mut rng = Rng::new(seed ^ 0x51ed_270b);
        let brokers = if rng.chance(300) { 4 } else { 3 };
        let fault_every = Duration::from_millis(match rng.chance(300) {
            true => rng.between(10, 60),
            false => rng.between(60, 500),
        });
        let mut topics: Vec<_> = (0..rng.between(1, 2)).map(|_| topic_settings(&mut rng)).collect();
        let has_deletions = seed >= FIRST_DELETION_SEED;
        let is_quiet = seed >= FIRST_MIRROR_SEED && !has_deletions;
        let has_archive = seed >= FIRST_ARCHIVE_SEED && !has_deletions;
        let writers = if is_quiet { 0 } else { writers::draw_writers(seed, &mut topics) };
        let damaged = rng.chance(250).then(|| BrokerId(rng.between(1, brokers.into()) as u32));
        let clients = rng.between(1, 3) as u32;
        let mut groups =
            if is_quiet { Vec::new() } else { members::draw_groups(&mut Rng::new(seed ^ 0x9709_b5a3)) };
        if has_deletions && groups.is_empty() {
            groups.push(2);
        }
        let extra_faults = extra_faults::draw_extra_faults(seed, brokers, damaged);
        let options = Options {
            seed,
            brokers,
            clients: if is_quiet { 1 } else { clients },
            writers,
            transactions: TransactionOptions::draw(seed).filter(|_| !is_quiet),
            has_first_copies: !is_quiet && first_copies::draw_first_copies(seed),
            has_mirror: is_quiet && !has_archive,
            has_deletions,
            archive: None,
            topics,
            fault_every,
            damaged,
            repairs_holes: true,
            mixes_protocols: members::draw_mixed_protocols(seed, &groups),
            groups,
            extra_faults,
            session: SESSION_TIMEOUT,
            drifts: true,
        };
        if has_archive { options.with_archive() } else { options }
    }

    /// The size of the brokers' journals, if they have any. The smallest is often full, and the largest seldom wraps.
    pub fn journal_bytes(&self) -> Option<u64> {
        (self.seed & JOURNAL_SEED_BIT != 0).then_some([128, 256, 2048][(self.seed % 3) as usize] * 1024)
    }

    /// Whether writers race with conditional appends.
    pub fn has_writers(&self) -> bool {
        self.writers > 0
    }

    /// Whether producers write in transactions.
    pub fn has_transactions(&self) -> bool {
        self.transactions.is_some()
    }

    /// Whether an operator trims partitions.
    pub fn has_trims(&self) -> bool {
        self.transactions.as_ref().is_some_and(|options| options.has_trims)
    }

    /// Whether new replicas of a compacted topic copy from several leaders.
    pub fn has_first_copies(&self) -> bool {
        self.has_first_copies
    }

    /// Returns the same options without transactions.
    #[must_use]
    pub fn without_transactions(self) -> Options {
        Options { transactions: None, ..self }
    }

    /// Returns the same options, but for some seeds with replicas that refetch a damaged log instead of repairing it.
    #[must_use]
    pub fn with_refetches(self, seed: u64) -> Options {
        Options { repairs_holes: repairs::draw_repairs(seed), ..self }
    }

    /// Whether replicas fill their holes from each other.
    pub fn repairs_holes(&self) -> bool {
        self.repairs_holes
    }

    /// Whether classic and native members share groups.
    pub fn mixes_protocols(&self) -> bool {
        self.mixes_protocols
    }

    /// Whether retention can empty the log of a permanent topic.
    pub fn has_short_retention(&self) -> bool {
        self.topics.iter().any(|topic| topic.contains_key("segment.ms"))
    }

    /// Whether a disk may be rolled back so that only other replicas can detect it.
    pub fn allows_hidden_rollback(&self) -> bool {
        let is_safe = |topic: &BTreeMap<String, String>| {
            topic["min.insync.replicas"] != "1" && !topic.contains_key("sync")
        };
        self.extra_faults.iter().any(|fault| matches!(fault, ExtraFault::PutBack(_)))
            && self.damaged.is_none()
            && self.topics.iter().all(is_safe)
    }
}

/// Draws topic settings. Small segments exercise rolling and retention.
pub(super) fn topic_settings(rng: &mut Rng) -> BTreeMap<String, String> {
    let mut settings = BTreeMap::new();
    let mut set = |name: &str, value: String| drop(settings.insert(name.to_owned(), value));
    set("min.insync.replicas", if rng.chance(250) { "1" } else { "2" }.to_owned());
    if rng.chance(200) {
        set("sync", "interval".to_owned());
    }
    if rng.chance(400) {
        set("segment.bytes", (64 * 1024).to_string());
        set("segment.ms", "1000".to_owned());
        set("retention.ms", rng.between(1500, 4000).to_string());
    }
    if rng.chance(200) {
        set("catch.up.bytes.per.second", (64 * 1024).to_string());
    }
    settings
}
