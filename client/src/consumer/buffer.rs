//! Buffers between the fetchers and the consumer, one per partition, locked once per slice.
//!
//! Requests go the other way: where to read, and how many consumed bytes can become credit.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Poll, Waker};

use quire_protocol::stream::Start;
use quire_protocol::sync::lock;
use quire_protocol::{BrokerId, Offset};

use super::ConsumeError;
use super::frames::Slice;

/// Counts the requests to one fetcher. Slices of an earlier generation are dropped.
pub(super) type Generation = u64;

/// The buffers of all partitions of one consumer.
#[derive(Debug)]
pub(super) struct FetchBuffers {
    state: Mutex<State>,
    /// Caps each fetcher's share of the memory (bytes).
    share_max: AtomicU64,
}

#[derive(Debug)]
struct State {
    buffers: Vec<FetchBuffer>,
    /// Indexes of the buffers that changed, each once.
    changed: VecDeque<usize>,
    waker: Option<Waker>,
}

#[derive(Debug)]
struct FetchBuffer {
    /// The current instruction for the partition's fetcher.
    request: FetchCommand,
    fetcher: Option<Waker>,
    /// The fetcher is woken only when the released bytes reach this, because it could grant no credit before.
    wake_at: u64,
    slices: VecDeque<Slice>,
    status: FetchStatus,
    high_watermark: Offset,
    /// The broker that the partition is read from.
    source: Option<BrokerId>,
    is_listed: bool,
}

/// The state of a partition's fetch, which applies once its buffered records are consumed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FetchStatus {
    /// More records will follow.
    Reading,
    /// Everything up to the high watermark was fetched.
    CaughtUp,
    /// The end position was reached.
    Ended,
    Failed(ConsumeError),
}

#[derive(Debug)]
pub(super) enum TakeResult {
    Slice(Slice),
    /// The buffer is empty.
    Nothing(FetchStatus),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct FetchCommand {
    pub generation: Generation,
    /// Where to read from; `None` stops reading.
    pub start: Option<Start>,
    /// How many bytes the consumer has consumed since this instruction started the fetch.
    pub released: u64,
}

impl FetchBuffers {
    /// Creates a buffer for each start and high watermark.
    pub(super) fn new(starts: impl IntoIterator<Item = (Option<Start>, Offset)>) -> FetchBuffers {
        let state = State { buffers: Vec::new(), changed: VecDeque::new(), waker: None };
        let buffers = FetchBuffers { state: Mutex::new(state), share_max: AtomicU64::new(u64::MAX) };
        for (start, high_watermark) in starts {
            buffers.add(start, high_watermark);
        }
        buffers
    }

    /// Adds a buffer, and returns its index.
    pub(super) fn add(&self, start: Option<Start>, high_watermark: Offset) -> usize {
        let buffer = FetchBuffer {
            request: FetchCommand { generation: 0, start, released: 0 },
            fetcher: None,
            wake_at: u64::MAX,
            slices: VecDeque::new(),
            status: if start.is_some() { FetchStatus::Reading } else { FetchStatus::Ended },
            high_watermark,
            source: None,
            is_listed: false,
        };
        let mut state = lock(&self.state);
        state.buffers.push(buffer);
        state.buffers.len() - 1
    }

    // Methods that the fetchers call.

    pub(super) fn share_max(&self) -> u64 {
        self.share_max.load(Ordering::Relaxed)
    }

    pub(super) fn request(&self, slot: usize) -> FetchCommand {
        lock(&self.state).buffers[slot].request
    }

    /// Waits for the request that follows this generation.
    pub(super) async fn wait_for_request(&self, slot: usize, generation: Generation) {
        self.wait_for_release(slot, generation, u64::MAX).await;
    }

    /// Waits until the consumer has released so many bytes in this generation, or has sent the next request.
    pub(super) async fn wait_for_release(&self, slot: usize, generation: Generation, released: u64) {
        poll_fn(|context| {
            lock(&self.state).buffers[slot].poll_request(generation, released, context.waker())
        })
        .await;
    }

    /// Buffers fetched records; `false` if the consumer has restarted the fetch since `generation`.
    pub(super) fn put(&self, slot: usize, generation: Generation, slice: Slice) -> bool {
        self.update(slot, generation, |buffer| buffer.slices.push_back(slice))
    }

    /// Sets the status; `false` if the consumer has restarted the fetch since `generation`.
    pub(super) fn set_status(&self, slot: usize, generation: Generation, status: FetchStatus) -> bool {
        self.update(slot, generation, |buffer| buffer.status = status)
    }

    pub(super) fn set_high_watermark(&self, slot: usize, high_watermark: Offset) {
        lock(&self.state).buffers[slot].high_watermark = high_watermark;
    }

    pub(super) fn set_source(&self, slot: usize, source: Option<BrokerId>) {
        lock(&self.state).buffers[slot].source = source;
    }

    /// Returns the broker that was last read from.
    pub(super) fn source(&self, slot: usize) -> Option<BrokerId> {
        lock(&self.state).buffers[slot].source
    }

    fn update(&self, slot: usize, generation: Generation, change: impl FnOnce(&mut FetchBuffer)) -> bool {
        let mut state = lock(&self.state);
        let buffer = &mut state.buffers[slot];
        if buffer.request.generation != generation {
            return false;
        }
        change(buffer);
        state.mark_changed(slot);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        true
    }

    // Methods that the consumer calls.

    /// Lowers the memory of the running fetchers, from their next grants of credit on.
    pub(super) fn limit_shares(&self, share_max: u64) {
        self.share_max.store(share_max, Ordering::Relaxed);
    }

    /// Returns the next changed buffer, or registers `waker`.
    pub(super) fn next_changed(&self, waker: &Waker) -> Option<usize> {
        let mut state = lock(&self.state);
        match state.changed.pop_front() {
            Some(slot) => {
                state.buffers[slot].is_listed = false;
                Some(slot)
            }
            None => {
                if !state.waker.as_ref().is_some_and(|known| known.will_wake(waker)) {
                    state.waker = Some(waker.clone());
                }
                None
            }
        }
    }

    /// Takes the oldest slice. If more remain, the buffer is queued again behind all others.
    pub(super) fn take(&self, slot: usize) -> TakeResult {
        let mut state = lock(&self.state);
        let buffer = &mut state.buffers[slot];
        match buffer.slices.pop_front() {
            Some(slice) => {
                if !buffer.slices.is_empty() || buffer.status != FetchStatus::Reading {
                    state.mark_changed(slot);
                }
                TakeResult::Slice(slice)
            }
            None => TakeResult::Nothing(buffer.status.clone()),
        }
    }

    /// Reports `bytes` of a partition's records as consumed, so that its fetcher may fetch more.
    pub(super) fn release(&self, slot: usize, generation: Generation, bytes: usize) {
        let buffer = &mut lock(&self.state).buffers[slot];
        if buffer.request.generation == generation {
            buffer.request.released += bytes as u64;
            if buffer.request.released >= buffer.wake_at {
                buffer.wake_fetcher();
            }
        }
    }

    /// Drops the buffered slices, and restarts the fetcher at `start`; `None` stops it.
    pub(super) fn restart(&self, slot: usize, start: Option<Start>) -> Generation {
        let mut state = lock(&self.state);
        let buffer = &mut state.buffers[slot];
        buffer.slices.clear();
        buffer.status = if start.is_some() { FetchStatus::Reading } else { FetchStatus::Ended };
        let generation = buffer.request.generation + 1;
        buffer.request = FetchCommand { generation, start, released: 0 };
        buffer.wake_fetcher();
        generation
    }

    pub(super) fn high_watermark(&self, slot: usize) -> Offset {
        lock(&self.state).buffers[slot].high_watermark
    }

    pub(super) fn bytes(&self) -> usize {
        let state = lock(&self.state);
        state.buffers.iter().flat_map(|buffer| &buffer.slices).map(|slice| slice.frames.len()).sum()
    }
}

impl FetchBuffer {
    fn wake_fetcher(&self) {
        self.fetcher.iter().for_each(Waker::wake_by_ref);
    }

    fn poll_request(&mut self, generation: Generation, released: u64, waker: &Waker) -> Poll<()> {
        if self.request.generation != generation || self.request.released >= released {
            return Poll::Ready(());
        }

        self.wake_at = released;
        // An aborted fetcher can finish its last poll after its successor's first. The successor must then register again.
        if !self.fetcher.as_ref().is_some_and(|known| known.will_wake(waker)) {
            let replaced = self.fetcher.replace(waker.clone());
            // `will_wake` may deny that two wakers of one task are equal, and a task that woke itself here would spin.
            if let Some(replaced) = replaced
                && replaced.data() != waker.data()
            {
                replaced.wake();
            }
        }
        Poll::Pending
    }
}

impl State {
    fn mark_changed(&mut self, slot: usize) {
        if !std::mem::replace(&mut self.buffers[slot].is_listed, true) {
            self.changed.push_back(slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use futures_util::FutureExt;
    use quire_protocol::frame::Chain;
    use quire_transport::PollOnWake;

    use super::*;

    fn test_slice(bytes: usize) -> Slice {
        Slice {
            frames: vec![0; bytes].into(),
            next_offset: Offset(1),
            chain: Chain::START,
            links: 0,
            aborted: Vec::new(),
        }
    }

    fn test_buffers(count: usize) -> FetchBuffers {
        FetchBuffers::new((0..count).map(|_| (Some(Start::Beginning), Offset(0))))
    }

    fn next_changed_slot(buffers: &FetchBuffers) -> Option<usize> {
        buffers.next_changed(Waker::noop())
    }

    #[test]
    fn buffers_are_drained_round_robin() {
        let buffers = test_buffers(2);
        for slot in [0, 0, 1, 0] {
            assert!(buffers.put(slot, 0, test_slice(10)));
        }
        let mut turns = Vec::new();
        while let Some(slot) = next_changed_slot(&buffers) {
            assert_matches!(buffers.take(slot), TakeResult::Slice(_));
            turns.push(slot);
        }
        assert_eq!(turns, [0, 1, 0, 0]);
        assert_matches!(buffers.take(0), TakeResult::Nothing(FetchStatus::Reading));
    }

    #[test]
    fn end_is_reported_after_the_last_slice() {
        let buffers = test_buffers(1);
        buffers.put(0, 0, test_slice(10));
        buffers.set_status(0, 0, FetchStatus::Ended);
        assert_eq!(next_changed_slot(&buffers), Some(0));
        assert_matches!(buffers.take(0), TakeResult::Slice(_));
        assert_eq!(next_changed_slot(&buffers), Some(0), "there is still its end to be seen");
        assert_matches!(buffers.take(0), TakeResult::Nothing(FetchStatus::Ended));
        assert_eq!(next_changed_slot(&buffers), None);
    }

    #[test]
    fn restart_drops_slices_of_older_generations() {
        let buffers = test_buffers(1);
        buffers.put(0, 0, test_slice(10));
        let generation = buffers.restart(0, Some(Start::End));
        assert_eq!(buffers.bytes(), 0);
        assert!(!buffers.put(0, 0, test_slice(10)), "an older generation's slice");
        buffers.release(0, 0, 10);
        assert_eq!(buffers.request(0).released, 0, "credit of an older generation");
        assert!(buffers.put(0, generation, test_slice(10)));
        buffers.release(0, generation, 10);
        assert_eq!(buffers.request(0).released, 10);
    }

    #[test]
    fn a_release_wakes_the_fetcher_only_at_its_threshold() {
        let buffers = FetchBuffers::new([(Some(Start::Beginning), Offset(0))]);
        let mut wait = Box::pin(buffers.wait_for_release(0, 0, 100));
        let mut polls = 0;
        let mut released = PollOnWake::new(poll_fn(|context| {
            polls += 1;
            wait.poll_unpin(context)
        }));
        for bytes in [99, 1] {
            assert_eq!((&mut released).now_or_never(), None);
            buffers.release(0, 0, bytes);
        }
        assert_eq!(released.now_or_never(), Some(()));
        assert_eq!(polls, 2, "the first release wakes nothing");

        assert!(
            buffers.wait_for_release(0, 0, 100).now_or_never().is_some(),
            "the release came before the wait"
        );
    }

    #[test]
    fn an_aborted_fetcher_does_not_take_the_wake_up_of_its_successor() {
        let buffers = test_buffers(1);
        let mut successor = PollOnWake::new(Box::pin(buffers.wait_for_request(0, 0)));
        assert_eq!((&mut successor).now_or_never(), None);
        assert_eq!(buffers.wait_for_request(0, 0).now_or_never(), None);
        assert_eq!((&mut successor).now_or_never(), None);

        buffers.restart(0, None);
        assert_eq!(successor.now_or_never(), Some(()));
    }
}
