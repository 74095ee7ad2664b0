//! The share partitions that this broker leads. README.md follows a record through them.

mod claims;
pub(crate) mod dead_letters;
mod finished;
pub mod letter_batch;
pub(crate) mod letter_failures;
mod partition;
mod rejected;
mod status;
mod store;
mod task;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Instant;

use futures_util::future::BoxFuture;
use quire_base::budget::{Account, Budget, Reservation};
use quire_base::log_throttle::LogThrottle;
use quire_base::threads::spawn_task;
use quire_engine::share::ShareMember;
use quire_host::clock::SystemClock;
use quire_protocol::{ErrorCode, Offset, TopicPartition};
use quire_shard::error::{RequestError, Result};
use quire_shard::{PartitionHandle, Partitions};

use self::claims::Claims;
use self::dead_letters::DeadLetters;
use self::letter_failures::LetterFailures;
pub use self::partition::{Acquisition, Attachment, Holder, LedShare, NextRead};
use self::store::StateStore;
pub use self::store::is_temporary;
use crate::archive::reader::ArchiveReader;
use crate::key_layouts::KeyLayouts;
use crate::metrics::ShareMetrics;
use quire_cluster::cluster::ClusterView;
use quire_node::shutdown::Stopping;
use quire_peers::coordinator::Coordinators;

/// The estimated memory of a share partition with few runs, and of its task (bytes).
const PARTITION_BYTES: usize = 4096;
/// The name under which leaders use budgets. Every share partition has one request at a time, so they get equal turns.
const LEADERS_ACCOUNT: &str = "share partition leaders";

/// Finds the start offset of a share partition that has no state. It is polled only then.
pub type InitialOffset = BoxFuture<'static, Result<Offset>>;
type ByGroup<K, V> = Mutex<HashMap<(Arc<str>, K), V>>;

pub struct ShareOptions {
    pub cluster: ClusterView,
    pub partitions: Partitions,
    pub coordinators: Coordinators,
    pub archive: Arc<ArchiveReader>,
    pub key_layouts: Arc<KeyLayouts>,
    pub clock: SystemClock,
    pub metrics: ShareMetrics,
    pub memory_bytes: usize,
}

pub struct Shares {
    cluster: ClusterView,
    archive: Arc<ArchiveReader>,
    clock: SystemClock,
    metrics: ShareMetrics,
    stopping: Stopping,
    warnings: LogThrottle,
    store: StateStore,
    claims: Claims,
    pub dead_letters: DeadLetters,
    pub letter_failures: Mutex<LetterFailures>,
    letter_writers: Arc<Budget>,
    memory: Arc<Budget>,
    accounts: ByGroup<String, Weak<GroupAccount>>,
    led: ByGroup<TopicPartition, Arc<LedShare>>,
}

/// The memory that one user's sessions of one group share.
pub struct GroupAccount {
    pub group: Arc<str>,
    memory: Account,
    letter_writers: Account,
    letter_builds: Account,
}

impl Shares {
    pub fn start(options: ShareOptions, stopping: &Stopping) -> Arc<Shares> {
        let ShareOptions {
            cluster,
            partitions,
            coordinators,
            archive,
            key_layouts,
            clock,
            metrics,
            memory_bytes,
        } = options;
        finished::start(&cluster, partitions.clone(), coordinators.clone(), stopping);
        let shares = Arc::new(Shares {
            store: StateStore::start(&cluster, coordinators),
            dead_letters: DeadLetters::start(&cluster, partitions, key_layouts, clock.clone()),
            letter_writers: Budget::new(rejected::WRITERS_MAX, rejected::WRITERS_PER_GROUP),
            memory: Budget::new(memory_bytes, memory_bytes / 2),
            accounts: Mutex::default(),
            letter_failures: Mutex::default(),
            warnings: LogThrottle::default(),
            led: Mutex::default(),
            claims: Claims::default(),
            stopping: stopping.clone(),
            cluster,
            archive,
            clock,
            metrics,
        });
        status::serve(&shares);
        claims::serve(&shares);
        shares
    }

    pub fn open_account(&self, user: &str, group: &str) -> Arc<GroupAccount> {
        let (mut accounts, key) = (lock(&self.accounts), (Arc::from(group), user.to_owned()));
        if let Some(account) = accounts.get(&key).and_then(Weak::upgrade) {
            return account;
        }
        // Unused accounts are removed only from a full map, so that a session does not cost the number of groups.
        if accounts.len() == accounts.capacity() {
            accounts.retain(|_, account| account.strong_count() > 0);
            let used = accounts.len();
            accounts.reserve(used);
        }
        let account = Arc::new(GroupAccount {
            group: key.0.clone(),
            memory: self.memory.open_account(user),
            letter_writers: self.letter_writers.open_account(user),
            letter_builds: self.dead_letters.open_account(user),
        });
        accounts.insert(key, Arc::downgrade(&account));
        account
    }

    /// Records whether an attempt has stored the letters of a group's records of `topic`.
    pub fn report_letter_attempt<T>(&self, group: &str, topic: &str, outcome: &Result<T>) {
        let cause = outcome.as_ref().err().map(|error| &error.message);
        lock(&self.letter_failures).on_attempt(Instant::now(), group, topic, cause);
    }

    /// Attaches a session to a share partition. The first one starts its load.
    pub fn attach(
        self: &Arc<Self>,
        account: &Arc<GroupAccount>,
        holder: &ShareMember<Holder>,
        log: &PartitionHandle,
        initial: InitialOffset,
    ) -> Result<Attachment> {
        let (mut led, key) = (lock(&self.led), (account.group.clone(), log.id()));
        if let Some(attachment) = led.get(&key).and_then(|share| share.attach(holder)) {
            return Ok(attachment);
        }
        let memory = account.reserve(PARTITION_BYTES)?;
        let share = Arc::new(LedShare::new(self.clone(), account.clone(), log.clone(), memory));
        let attachment = share.attach(holder).expect("only its task closes it");
        led.insert(key.clone(), share.clone());
        spawn_task("share partition", async move {
            share.run(initial).await;
            let mut led = lock(&share.shares.led);
            if led.get(&key).is_some_and(|current| Arc::ptr_eq(current, &share)) {
                led.remove(&key);
            }
        });
        Ok(attachment)
    }
}

impl GroupAccount {
    pub fn reserve(&self, bytes: usize) -> Result<Reservation> {
        self.memory.try_reserve(bytes).ok_or_else(|| {
            let message = format!(
                "share group {:?} can get no more memory on this broker; use fewer members or partitions",
                self.group
            );
            RequestError::new(ErrorCode::LimitExceeded, message)
        })
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the lock is not poisoned")
}
