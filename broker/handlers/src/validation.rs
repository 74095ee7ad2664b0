//! Schedules record validation ([`batch::validate`]) for both protocols, so that no client delays others.
//!
//! A few uncompressed batches are validated inline, on the network thread. All others take turns on blocking
//! threads: one turn at a time for each connection, within its user's share of a [`Budget`].
//!
//! A turn ends after [`limits::VALIDATION_TURN_BYTES`] of records. A larger batch (decompressed) restarts
//! under a separate budget, so ordinary batches never wait for it. The caller waits, which keeps batch order.

use std::sync::Arc;

use quire_base::budget::{Account, Budget, Reservation};
use quire_protocol::batch::{self, Compression, RecordRules, TimestampLimits, ValidationError};
use quire_protocol::{ErrorCode, limits};
use quire_shard::error::RequestError;

use super::produce::Batch;

/// Each batch counts as at least this many bytes of a turn, because a decoder takes time to set up.
const BATCH_COST_BYTES_MIN: usize = 64 * 1024;

/// The broker's budgets for checking records.
pub struct ValidationPool {
    /// The threads that validate batches of ordinary size.
    threads: Arc<Budget>,
    /// Memory for large batches (bytes).
    large: Arc<Budget>,
}

/// One connection's accounts in the pool.
pub struct Validator {
    threads: Account,
    large: Account,
}

/// A batch whose header passed [`super::produce::check_batch`].
pub struct UnvalidatedBatch {
    pub batch: Batch,
    /// Whether every record must have a key.
    pub needs_keys: bool,
    pub timestamps: TimestampLimits,
}

/// The batches of one call, in order.
struct ValidationQueue {
    batches: Vec<UnvalidatedBatch>,
    /// How many batches are checked.
    done: usize,
    /// The position and the error of each invalid batch.
    errors: Vec<(usize, ValidationError)>,
    /// Whether the next batch did not fit into an ordinary turn.
    is_next_large: bool,
}

impl ValidationPool {
    pub fn new(threads: usize) -> ValidationPool {
        let threads = threads.clamp(limits::VALIDATION_THREADS_MIN, limits::VALIDATION_THREADS_MAX);
        let large = Budget::new(limits::LARGE_VALIDATIONS_MEMORY_BYTES, limits::LARGE_VALIDATION_BYTES);
        ValidationPool { threads: Budget::new(threads, 1), large }
    }

    /// Creates the validator for a new connection of this user.
    pub(crate) fn create_validator(&self, principal: &str) -> Validator {
        Validator { threads: self.threads.open_account(principal), large: self.large.open_account(principal) }
    }
}

impl Validator {
    /// Checks and repairs the records of each batch in place. Returns the position and the error of each invalid batch, in order.
    /// Fails on shutdown.
    pub async fn validate<T>(
        &self,
        batches: &mut Vec<(T, UnvalidatedBatch)>,
    ) -> Result<Vec<(usize, ValidationError)>, RequestError> {
        if is_inline(batches.iter().map(|(_, batch)| batch)) {
            let mut errors = Vec::new();
            for (at, (_, batch)) in batches.iter_mut().enumerate() {
                if let Err(error) = batch.validate(0) {
                    errors.push((at, error));
                }
            }
            return Ok(errors);
        }

        // Only the batches go to another thread, because their companions may borrow from the connection.
        let (companions, alone): (Vec<T>, Vec<UnvalidatedBatch>) = batches.drain(..).unzip();
        let work = self.validate_in_turns(ValidationQueue::new(alone)).await?;
        batches.extend(companions.into_iter().zip(work.batches));
        Ok(work.errors)
    }

    /// Checks and repairs the records of one batch. The outer error is a shutdown.
    pub async fn validate_one(
        &self,
        mut batch: UnvalidatedBatch,
    ) -> Result<Result<Batch, ValidationError>, RequestError> {
        if is_inline([&batch]) {
            return Ok(batch.validate(0).map(|_| batch.batch));
        }
        let mut work = self.validate_in_turns(ValidationQueue::new(vec![batch])).await?;
        Ok(match work.errors.pop() {
            Some((_, error)) => Err(error),
            None => Ok(work.batches.remove(0).batch),
        })
    }

    async fn validate_in_turns(&self, mut work: ValidationQueue) -> Result<ValidationQueue, RequestError> {
        while work.done < work.batches.len() {
            let turn = self.acquire_turn(work.is_next_large).await;
            let worked = tokio::task::spawn_blocking(move || {
                // The thread holds the turn, because it continues if the client disconnects.
                let _turn = turn;
                work.run_turn();
                work
            });
            work = worked
                .await
                .map_err(|_| RequestError::new(ErrorCode::Internal, "checking records was interrupted"))?;
        }
        Ok(work)
    }

    async fn acquire_turn(&self, is_large: bool) -> Reservation {
        match is_large {
            true => self.large.reserve(limits::LARGE_VALIDATION_BYTES).await,
            false => self.threads.reserve(1).await,
        }
    }
}

/// Whether the batches are cheap enough for the network thread.
fn is_inline<'a>(batches: impl IntoIterator<Item = &'a UnvalidatedBatch>) -> bool {
    let mut bytes = 0;
    for UnvalidatedBatch { batch, .. } in batches {
        bytes += batch.bytes.len();
        if batch.header.compression != Compression::None || bytes > limits::VALIDATION_INLINE_BYTES_MAX {
            return false;
        }
    }
    true
}

impl UnvalidatedBatch {
    fn validate(&mut self, decompressed_bytes_max: usize) -> Result<usize, ValidationError> {
        let rules =
            RecordRules { needs_keys: self.needs_keys, decompressed_bytes_max, timestamps: self.timestamps };
        batch::validate(&mut self.batch.header, &mut self.batch.bytes, rules, self.batch.keys.check_mut())
    }
}

impl ValidationQueue {
    fn new(batches: Vec<UnvalidatedBatch>) -> ValidationQueue {
        ValidationQueue { batches, done: 0, errors: Vec::new(), is_next_large: false }
    }

    /// Checks one large batch, or ordinary ones until the turn is used up.
    fn run_turn(&mut self) {
        let is_large = std::mem::take(&mut self.is_next_large);
        let bytes_max =
            if is_large { limits::BATCH_DECOMPRESSED_BYTES_MAX } else { limits::VALIDATION_TURN_BYTES };
        let mut used = 0;
        while used < limits::VALIDATION_TURN_BYTES
            && let Some(next) = self.batches.get_mut(self.done)
        {
            let validated = next.validate(bytes_max);
            if !is_large && validated.as_ref().is_err_and(ValidationError::is_too_large) {
                self.is_next_large = true;
                return;
            }
            used += match validated {
                Ok(len) if !is_large => len.max(next.batch.bytes.len()).max(BATCH_COST_BYTES_MIN),
                // Charge the maximum, because a rejected batch may have used all the work allowed per turn.
                _ => bytes_max,
            };
            if let Err(error) = validated {
                self.errors.push((self.done, error));
            }
            self.done += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use quire_protocol::Timestamp;
    use quire_protocol::batch::{BatchBuilder, BatchHeader, Record};

    use super::*;

    const MIB: usize = 1024 * 1024;

    /// A batch of `count` records without keys, each with a value of `len` bytes.
    fn test_batch(compression: Compression, count: usize, len: usize) -> UnvalidatedBatch {
        let mut builder = BatchBuilder::new(compression);
        let record = Record { value: Some(vec![0; len].into()), ..Record::default() };
        (0..count).for_each(|_| builder.push(&record, Timestamp(1)).expect("it fits"));
        let bytes = builder.finish().expect("it compresses");
        let permit = quire_shard::Permit::default();
        let header = BatchHeader::check(&bytes).expect("just built");
        UnvalidatedBatch {
            batch: Batch { header, bytes: bytes[..].into(), permit, keys: Default::default() },
            needs_keys: false,
            timestamps: TimestampLimits::NONE,
        }
    }

    fn is_ready(future: impl Future) -> bool {
        future.now_or_never().is_some()
    }

    #[test]
    fn a_turn_ends_after_its_bytes_and_before_a_large_batch() {
        let batches = [9, 9, 1, 17, 1].map(|count| test_batch(Compression::Lz4, count, MIB));
        let mut work = ValidationQueue::new(batches.into());
        let mut turn = || {
            work.run_turn();
            (work.done, work.is_next_large)
        };
        assert_eq!([turn(), turn(), turn(), turn()], [(2, false), (3, true), (4, false), (5, false)]);
        assert!(work.errors.is_empty());
    }

    #[tokio::test]
    async fn results_are_in_the_order_of_the_batches() {
        for (compression, len) in [(Compression::Lz4, MIB), (Compression::None, 1)] {
            let keyless = UnvalidatedBatch { needs_keys: true, ..test_batch(compression, 2, 1) };
            let mut batches = vec![
                ('a', test_batch(compression, 17, len)),
                ('b', keyless),
                ('c', test_batch(Compression::None, 3, 1)),
            ];
            let errors =
                ValidationPool::new(2).create_validator("a").validate(&mut batches).await.expect("it runs");
            assert!(matches!(errors[..], [(1, ValidationError::Keyless(_))]), "{errors:?}");
            let counts = batches.iter().map(|(name, one)| (*name, one.batch.header.record_count));
            assert_eq!(Vec::from_iter(counts), [('a', 17), ('b', 2), ('c', 3)]);
        }
    }

    #[tokio::test]
    async fn only_a_few_uncompressed_batches_are_checked_without_a_turn() {
        let validator = ValidationPool::new(2).create_validator("a");
        let _turn = validator.acquire_turn(false).await;
        assert!(is_ready(validator.validate_one(test_batch(Compression::None, 1, MIB))));
        assert!(!is_ready(validator.validate_one(test_batch(Compression::None, 3, MIB))));
        assert!(!is_ready(validator.validate_one(test_batch(Compression::Snappy, 1, 1))));
    }

    #[tokio::test]
    async fn a_large_batch_delays_only_the_large_batches_of_its_user() {
        let pool = ValidationPool::new(2);
        let [first, second, other, third] = ["a", "a", "b", "c"].map(|user| pool.create_validator(user));
        let _turn = first.acquire_turn(true).await;
        assert!(!is_ready(second.acquire_turn(true)));
        assert!(is_ready(first.acquire_turn(false)) && is_ready(other.acquire_turn(true)));
        let _turn = other.acquire_turn(true).await;
        assert!(!is_ready(third.acquire_turn(true)), "the memory is bounded");
    }

    #[tokio::test]
    async fn another_user_finds_a_thread_however_many_connections_wait() {
        let pool = ValidationPool::new(2);
        let many: Vec<_> =
            (0..2 * limits::VALIDATION_THREADS_MAX).map(|_| pool.create_validator("a")).collect();
        let mut turns: Vec<_> = many.iter().map(|one| Box::pin(one.acquire_turn(false))).collect();
        let running: Vec<_> = turns.iter_mut().filter_map(FutureExt::now_or_never).collect();
        assert!(!running.is_empty() && running.len() < pool.threads.size());
        assert!(is_ready(pool.create_validator("b").acquire_turn(false)));
    }
}
