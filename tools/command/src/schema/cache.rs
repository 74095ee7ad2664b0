//! Caches a registry's schemas and failures, so that the number of requests does not grow with the number of records.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use quire_base::tasks::spawn;
use quire_protocol::sync::lock;
use quire_schema::{Schema, SchemaId};

use super::RecordPart;
use super::registry::{Registry, RegistryError, SchemaLookup};

const ENTRIES_MAX: usize = 4096;
const TEXT_BYTES_MAX: usize = 32 * 1024 * 1024;
/// How long a failure is returned without a new request.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);
/// How long a record waits for a registry that was down. The request then continues in the background.
const RETRY_WAIT_MAX: Duration = Duration::from_millis(500);

type Fetched = Result<CachedSchema, RegistryError>;

#[derive(Debug, Clone)]
pub(super) struct CachedSchema {
    pub schema: Schema,
    /// A context of the registry in which the id names another schema that the record may have.
    pub other_context: Option<String>,
}

/// The same id can name different schemas in two topics, whose subjects are in different contexts of the registry.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct CacheKey {
    pub id: SchemaId,
    pub topic: Arc<str>,
    pub part: RecordPart,
}

#[derive(Debug)]
pub(super) struct SchemaCache {
    pub registry: Registry,
    state: Mutex<CacheState>,
    /// Held during a fetch, so that concurrent readers share its result or its timeout.
    fetching: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct CacheState {
    entries: HashMap<CacheKey, CacheEntry>,
    text_bytes: usize,
    /// The error, and the time of the last attempt.
    outage: Option<(RegistryError, Instant)>,
}

#[derive(Debug)]
struct CacheEntry {
    fetched: Fetched,
    text_bytes: usize,
    /// The last use of a schema, or the time of a failure.
    at: Instant,
}

impl SchemaCache {
    pub(super) fn new(registry: Registry) -> SchemaCache {
        SchemaCache { registry, state: Mutex::default(), fetching: tokio::sync::Mutex::default() }
    }

    /// Cancel safe: the fetch is a task of its own, so its result is cached even if the caller gives up.
    pub(super) async fn schema(self: &Arc<Self>, key: CacheKey) -> Fetched {
        let id = key.id;
        let outage = {
            let mut state = self.state();
            let now = Instant::now();
            if let Some(fetched) = state.find(&key, now) {
                return fetched;
            }
            state.start_retry(now)
        };
        let task = spawn(Arc::clone(self).fetch(key, outage.is_some()));
        let joined = match outage {
            Some(error) => tokio::time::timeout(RETRY_WAIT_MAX, task).await.map_err(|_| error)?,
            None => task.await,
        };
        joined.map_err(|error| RegistryError::Refused(format!("schema {id} was not read: {error}")))?
    }

    async fn fetch(self: Arc<Self>, key: CacheKey, is_retry: bool) -> Fetched {
        let _fetching = self.fetching.lock().await;
        if !is_retry && let Some(fetched) = self.state().find(&key, Instant::now()) {
            return fetched;
        }
        let subject = key.part.subject(&key.topic);
        let registered = self.registry.fetch(&SchemaLookup::Id(key.id), Some(&subject)).await;
        let text_bytes =
            registered.as_ref().map_or_else(|error| error.to_string().len(), |found| found.text_bytes);
        let fetched = match registered {
            Ok(found) => {
                let other_context = self.registry.find_other_context(&found, &subject).await;
                Ok(CachedSchema { schema: found.schema, other_context })
            }
            Err(error) => Err(error),
        };
        self.state().insert(key, CacheEntry { fetched: fetched.clone(), text_bytes, at: Instant::now() });
        fetched
    }

    fn state(&self) -> MutexGuard<'_, CacheState> {
        lock(&self.state)
    }
}

impl CacheState {
    /// Returns `None` if a request is needed.
    fn find(&mut self, key: &CacheKey, now: Instant) -> Option<Fetched> {
        match self.entries.get_mut(key) {
            Some(CacheEntry { fetched: Ok(schema), at, .. }) => {
                *at = now;
                Some(Ok(schema.clone()))
            }
            Some(failed) if now < failed.at + RETRY_INTERVAL => Some(failed.fetched.clone()),
            _ => self
                .outage
                .as_ref()
                .filter(|(_, at)| now < *at + RETRY_INTERVAL)
                .map(|(error, _)| Err(error.clone())),
        }
    }

    /// During an outage, postpones other retries and returns the error.
    fn start_retry(&mut self, now: Instant) -> Option<RegistryError> {
        let (error, at) = self.outage.as_mut()?;
        *at = now;
        Some(error.clone())
    }

    fn insert(&mut self, key: CacheKey, entry: CacheEntry) {
        if let Err(error @ RegistryError::Outage(_)) = entry.fetched {
            self.outage = Some((error, entry.at));
            return;
        }
        self.outage = None;
        self.remove(&key);
        // Failures go first, so that bytes that only resemble ids displace no schemas.
        while (self.entries.len() >= ENTRIES_MAX || self.text_bytes + entry.text_bytes > TEXT_BYTES_MAX)
            && let Some((oldest, _)) =
                self.entries.iter().min_by_key(|(_, old)| (old.fetched.is_ok(), old.at))
        {
            let oldest = oldest.clone();
            self.remove(&oldest);
        }
        self.text_bytes += entry.text_bytes;
        self.entries.insert(key, entry);
    }

    fn remove(&mut self, key: &CacheKey) {
        self.text_bytes -= self.entries.remove(key).map_or(0, |entry| entry.text_bytes);
    }
}

#[cfg(test)]
mod tests {
    use quire_schema::Format;

    use super::*;

    fn key(id: u32) -> CacheKey {
        CacheKey { id: SchemaId::Id(id), topic: "t".into(), part: RecordPart::Value }
    }

    fn schema(text_bytes: usize, at: Instant) -> CacheEntry {
        let schema = Schema::parse(Format::Avro, "\"long\"", &[]).expect("a schema");
        CacheEntry { fetched: Ok(CachedSchema { schema, other_context: None }), text_bytes, at }
    }

    fn failure(kind: fn(String) -> RegistryError, at: Instant) -> CacheEntry {
        CacheEntry { fetched: Err(kind(String::new())), text_bytes: 0, at }
    }

    /// Returns for the ids 1 to 3 whether the cache has a schema or a failure.
    fn found(state: &mut CacheState, now: Instant) -> [Option<bool>; 3] {
        [1, 2, 3].map(|id| state.find(&key(id), now).map(|fetched| fetched.is_ok()))
    }

    #[test]
    fn an_outage_covers_all_uncached_ids_until_one_retry_ends_it() {
        let mut state = CacheState::default();
        let start = Instant::now();
        let later = start + RETRY_INTERVAL;
        state.insert(key(1), schema(1, start));
        state.insert(key(2), failure(RegistryError::Outage, start));
        assert_eq!(found(&mut state, start), [Some(true), Some(false), Some(false)]);
        assert_eq!(found(&mut state, later), [Some(true), None, None]);
        assert!(state.start_retry(later).is_some());
        assert_eq!(found(&mut state, later), [Some(true), Some(false), Some(false)]);
        state.insert(key(2), failure(RegistryError::NoSchema, later));
        assert_eq!(found(&mut state, later), [Some(true), Some(false), None]);
        assert_eq!(found(&mut state, later + RETRY_INTERVAL), [Some(true), None, None]);
    }

    #[test]
    fn a_full_cache_drops_failures_and_then_the_least_recently_used_schema() {
        let mut state = CacheState::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        state.insert(key(1), schema(TEXT_BYTES_MAX / 2, at(0)));
        state.insert(key(2), schema(TEXT_BYTES_MAX / 2, at(1)));
        state.find(&key(1), at(2));
        state.insert(key(3), schema(1, at(3)));
        for id in (4..).take(ENTRIES_MAX) {
            state.insert(key(id), failure(RegistryError::NoSchema, at(4)));
        }
        assert_eq!(
            (found(&mut state, at(5)), state.entries.len()),
            ([Some(true), None, Some(true)], ENTRIES_MAX)
        );
    }
}
