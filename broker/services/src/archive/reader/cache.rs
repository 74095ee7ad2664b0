//! Keeps the results of downloads, and lets readers share a download that is in progress.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quire_protocol::sync::lock;
use quire_shard::error::Result;
use tokio::sync::SetOnce;
use tokio::time::Instant;

/// How long a failure is remembered. Kafka's clients repeat a failed fetch at once, and each request to a bucket is billed.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The estimated memory of an entry without its value (bytes).
const ENTRY_BYTES: usize = 512;

/// An object's name, and the index of a block or else 0.
pub(super) type Key = (Arc<str>, usize);

/// Evicts the least recently used entries that are not held elsewhere. Callers bound the held ones.
pub(super) struct Cache<T> {
    bytes_max: usize,
    state: Mutex<Entries<T>>,
}

/// The result of a download, once it has ended.
pub(super) struct Download<T>(SetOnce<(Result<Arc<T>>, Instant)>);

struct Entries<T> {
    by_key: HashMap<Key, Entry<T>>,
    by_last_use: BTreeMap<u64, Key>,
    uses: u64,
    bytes: usize,
}

struct Entry<T> {
    download: Arc<Download<T>>,
    last_use: u64,
    bytes: usize,
}

impl<T> Cache<T> {
    pub(super) fn new(bytes_max: usize) -> Arc<Cache<T>> {
        let entries = Entries { by_key: HashMap::new(), by_last_use: BTreeMap::new(), uses: 0, bytes: 0 };
        Arc::new(Cache { bytes_max, state: Mutex::new(entries) })
    }

    /// Returns the download for a key, and whether it is new. The cache has then made room for `bytes`, and the caller must
    /// [finish](Cache::finish) the download.
    pub(super) fn find_or_add(&self, key: &Key, bytes: usize) -> (Arc<Download<T>>, bool) {
        let mut entries = self.lock();
        let found = entries.remove(key).filter(|entry| !entry.download.is_retry_due());
        let is_new = found.is_none();
        let (download, bytes) = match found {
            Some(entry) => (entry.download, entry.bytes),
            None => (Arc::new(Download(SetOnce::new())), ENTRY_BYTES + bytes),
        };
        entries.insert(key, download.clone(), bytes, self.bytes_max);
        (download, is_new)
    }

    /// Stores a download's value, which takes the given bytes, or its failure.
    pub(super) fn finish(&self, key: &Key, download: Arc<Download<T>>, result: Result<(T, usize)>) {
        let bytes = ENTRY_BYTES + result.as_ref().map_or(0, |(_, bytes)| *bytes);
        let mut entries = self.lock();
        let _ = download.0.set((result.map(|(value, _)| Arc::new(value)), Instant::now()));
        entries.remove(key);
        entries.insert(key, download, bytes, self.bytes_max);
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        self.lock().by_key.contains_key(key)
    }

    pub(super) fn remove(&self, key: &Key) {
        self.lock().remove(key);
    }

    pub(super) fn bytes(&self) -> usize {
        self.lock().bytes
    }

    fn lock(&self) -> MutexGuard<'_, Entries<T>> {
        lock(&self.state)
    }
}

impl<T> Download<T> {
    pub(super) fn result(&self) -> Option<Result<Arc<T>>> {
        self.0.get().map(|(result, _)| result.clone())
    }

    pub(super) async fn wait(&self) -> Result<Arc<T>> {
        self.0.wait().await.0.clone()
    }

    fn is_retry_due(&self) -> bool {
        matches!(self.0.get(), Some((Err(_), ended_at)) if ended_at.elapsed() >= RETRY_DELAY)
    }
}

impl<T> Entries<T> {
    fn insert(&mut self, key: &Key, download: Arc<Download<T>>, bytes: usize, bytes_max: usize) {
        let mut oldest = 0;
        while self.bytes + bytes > bytes_max
            && let Some((last_use, key)) = self.by_last_use.range(oldest..).next()
        {
            oldest = last_use + 1;
            if Arc::strong_count(&self.by_key[key].download) == 1 {
                self.remove(&key.clone());
            }
        }
        self.uses += 1;
        self.bytes += bytes;
        self.by_last_use.insert(self.uses, key.clone());
        self.by_key.insert(key.clone(), Entry { download, last_use: self.uses, bytes });
    }

    fn remove(&mut self, key: &Key) -> Option<Entry<T>> {
        let entry = self.by_key.remove(key)?;
        self.by_last_use.remove(&entry.last_use);
        self.bytes -= entry.bytes;
        Some(entry)
    }
}
