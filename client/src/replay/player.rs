//! Filters a source's records and returns each when it is due. Holds one record at a time.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};

use futures_core::Stream;
use futures_util::future::{BoxFuture, FutureExt, Shared};
use quire_protocol::Timestamp;
use quire_protocol::sync::lock;
use tokio::time::{Instant, Sleep, sleep_until};

use super::filter::Filter;
use super::schedule::{Due, InvalidSpeed, Schedule, Speed};
use crate::consumer::{ConsumeError, ConsumedRecord};

/// Records skipped in one poll before the task yields.
const SKIPS_PER_POLL_MAX: u32 = 512;

pub(super) type RecordResult = Result<ConsumedRecord, ConsumeError>;

/// Returns a source's records when they are due.
#[derive(Debug)]
pub(super) struct Player<S> {
    source: S,
    /// Returns the play time of the record that the source has returned last.
    play_time: fn(&S, &ConsumedRecord) -> Timestamp,
    filter: Filter,
    shared: Arc<SharedState>,
    /// The record for which the filter's predicate runs. `Shared` keeps the player `Sync`.
    candidate: Option<(ConsumedRecord, Shared<BoxFuture<'static, bool>>)>,
    next: Option<ConsumedRecord>,
    /// Created lazily, because it needs a runtime.
    sleep: Option<Pin<Box<Sleep>>>,
    records_left: u64,
}

#[derive(Debug)]
struct SharedState {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    schedule: Schedule,
    /// The timestamp of the pending record.
    next: Option<Timestamp>,
    handed_out: u64,
    read: u64,
    /// Woken when a control changes the schedule.
    player: Option<Waker>,
}

/// Controls a replay from any task. Clones control the same replay.
#[derive(Debug, Clone)]
pub struct ReplayControl {
    shared: Arc<SharedState>,
}

/// A replay's progress.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ReplayPosition {
    /// The current time in the recording, between the last record and the next; `None` before the first.
    pub timestamp: Option<Timestamp>,
    /// Records returned.
    pub handed_out: u64,
    /// Records read: those returned, those filtered out, and the pending one.
    pub read: u64,
    /// How fast the replay plays.
    pub speed: Speed,
    /// Whether the replay is paused.
    pub is_paused: bool,
}

impl<S> Player<S> {
    /// Plays at most this many records.
    pub(super) fn new(source: S, schedule: Schedule, filter: Filter, records_max: u64) -> Player<S> {
        let state = State { schedule, next: None, handed_out: 0, read: 0, player: None };
        Player {
            source,
            play_time: |_, record| record.timestamp,
            filter,
            shared: Arc::new(SharedState { state: Mutex::new(state) }),
            candidate: None,
            next: None,
            sleep: None,
            records_left: records_max,
        }
    }

    /// Plays records at other times than their timestamps.
    pub(super) fn with_play_times(self, play_time: fn(&S, &ConsumedRecord) -> Timestamp) -> Player<S> {
        Player { play_time, ..self }
    }

    pub(super) fn control(&self) -> ReplayControl {
        ReplayControl { shared: Arc::clone(&self.shared) }
    }

    pub(super) fn source(&self) -> &S {
        &self.source
    }

    pub(super) fn source_mut(&mut self) -> &mut S {
        &mut self.source
    }

    /// Resolves when the pending record is due, and counts it as returned.
    fn poll_due(&mut self, timestamp: Timestamp, context: &mut Context<'_>) -> Poll<()> {
        loop {
            let at = {
                let mut state = lock(&self.shared.state);
                let now = Instant::now().into_std();
                match state.schedule.due(now, timestamp) {
                    Due::Now => {
                        state.schedule.on_record_returned(now, timestamp);
                        state.handed_out += 1;
                        state.next = None;
                        return Poll::Ready(());
                    }
                    due => {
                        if !state.player.as_ref().is_some_and(|known| known.will_wake(context.waker())) {
                            state.player = Some(context.waker().clone());
                        }
                        match due {
                            Due::At(at) => at.into(),
                            _ => return Poll::Pending,
                        }
                    }
                }
            };
            let sleep = self.sleep.get_or_insert_with(|| Box::pin(sleep_until(at)));
            if sleep.deadline() != at {
                sleep.as_mut().reset(at);
            }
            ready!(sleep.as_mut().poll(context));
        }
    }
}

impl<S: Stream<Item = RecordResult> + Unpin> Player<S> {
    /// Reads the next matching record, and returns its play time.
    fn poll_next_wanted(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Timestamp, ConsumeError>>> {
        if let Some(record) = &self.next {
            return Poll::Ready(Some(Ok((self.play_time)(&self.source, record))));
        }
        for _ in 0..SKIPS_PER_POLL_MAX {
            let (record, is_wanted) = match ready!(self.poll_next_filtered(context)) {
                Some(Ok(filtered)) => filtered,
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            };
            let mut state = lock(&self.shared.state);
            state.read += 1;
            if is_wanted {
                let timestamp = (self.play_time)(&self.source, &record);
                state.next = Some(timestamp);
                drop(state);
                self.next = Some(record);
                return Poll::Ready(Some(Ok(timestamp)));
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Reads the next record, and returns it with whether it passes the filter.
    fn poll_next_filtered(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<(ConsumedRecord, bool), ConsumeError>>> {
        loop {
            if let Some((_, is_wanted)) = &mut self.candidate {
                let is_wanted = ready!(is_wanted.poll_unpin(context));
                return Poll::Ready(self.candidate.take().map(|(record, _)| Ok((record, is_wanted))));
            }
            let Some(record) = ready!(Pin::new(&mut self.source).poll_next(context)?) else {
                return Poll::Ready(None);
            };
            match (self.filter.matches_record(&record), &self.filter.predicate) {
                (true, Some(predicate)) => {
                    self.candidate = Some((record.clone(), (predicate.0)(record).shared()))
                }
                (is_wanted, _) => return Poll::Ready(Some(Ok((record, is_wanted)))),
            }
        }
    }
}

impl<S: Stream<Item = RecordResult> + Unpin> Stream for Player<S> {
    type Item = RecordResult;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<RecordResult>> {
        let player = self.get_mut();
        if player.records_left == 0 {
            return Poll::Ready(None);
        }
        let timestamp = match ready!(player.poll_next_wanted(context)) {
            Some(Ok(timestamp)) => timestamp,
            Some(Err(error)) => return Poll::Ready(Some(Err(error))),
            None => return Poll::Ready(None),
        };
        ready!(player.poll_due(timestamp, context));
        player.records_left -= 1;
        Poll::Ready(player.next.take().map(Ok))
    }
}

impl ReplayControl {
    /// Pauses the replay.
    pub fn pause(&self) {
        self.change(|schedule, now, _| schedule.pause(now));
    }

    /// Resumes the replay, and cancels pending steps.
    pub fn resume(&self) {
        self.change(|schedule, now, _| schedule.resume(now));
    }

    /// Pauses, and releases this many more records at once. The position moves to the last of them.
    pub fn step(&self, records: u64) {
        self.change(|schedule, now, _| schedule.step(now, records));
    }

    /// Changes the speed, also while paused.
    ///
    /// # Errors
    /// If the speed is not a finite number above 0; the one before stays.
    pub fn set_speed(&self, speed: Speed) -> Result<(), InvalidSpeed> {
        self.change(|schedule, now, next| schedule.set_speed(now, next, speed))
    }

    /// Returns the replay's progress.
    pub fn position(&self) -> ReplayPosition {
        let state = lock(&self.shared.state);
        ReplayPosition {
            timestamp: state.schedule.position(Instant::now().into_std(), state.next),
            handed_out: state.handed_out,
            read: state.read,
            speed: state.schedule.speed(),
            is_paused: state.schedule.is_paused(),
        }
    }

    fn change<T>(&self, change: impl FnOnce(&mut Schedule, std::time::Instant, Option<Timestamp>) -> T) -> T {
        let mut state = lock(&self.shared.state);
        let next = state.next;
        let changed = change(&mut state.schedule, Instant::now().into_std(), next);
        let player = state.player.take();
        drop(state);
        if let Some(player) = player {
            player.wake();
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::{StreamExt, stream};

    use super::*;
    use crate::fixtures;

    fn test_record(offset: u64, timestamp: i64) -> ConsumedRecord {
        let key = Some(if offset.is_multiple_of(1000) { "rare".into() } else { "common".into() });
        ConsumedRecord { timestamp: Timestamp(timestamp), key, ..fixtures::test_record(0, offset) }
    }

    /// Records at these times, all of them there at once.
    fn records_at(
        timestamps: impl IntoIterator<Item = i64>,
    ) -> stream::Iter<impl Iterator<Item = RecordResult>> {
        let record = |(offset, timestamp)| Ok(test_record(offset, timestamp));
        stream::iter((0..).zip(timestamps).map(record))
    }

    fn test_player<S>(source: S, speed: Speed) -> Player<S> {
        Player::new(source, Schedule::new(speed, None).expect("a speed"), Filter::default(), u64::MAX)
    }

    async fn next_offset<S: Stream<Item = RecordResult> + Unpin>(player: &mut Player<S>) -> Option<u64> {
        player.next().await.map(|played| played.expect("a record").offset.0)
    }

    /// Whether nothing more comes for a (virtual) day.
    async fn is_stalled<S: Stream<Item = RecordResult> + Unpin>(player: &mut Player<S>) -> bool {
        tokio::time::timeout(Duration::from_secs(86_400), player.next()).await.is_err()
    }

    #[tokio::test(start_paused = true)]
    async fn a_thousand_records_a_second_come_within_20_ms_of_their_time() {
        for (speed, factor) in [(Speed::Recorded, 1.0), (Speed::Times(10.0), 10.0), (Speed::Times(0.7), 0.7)]
        {
            let mut player = test_player(records_at(0..60_000), speed);
            let start = Instant::now();
            let mut errors = Vec::new();
            while let Some(offset) = next_offset(&mut player).await {
                let due = start + Duration::from_secs_f64(offset as f64 / 1000.0 / factor);
                errors.push(Instant::now().max(due) - Instant::now().min(due));
            }
            errors.sort_unstable();
            assert_eq!(errors.len(), 60_000);
            let p99 = errors[59_400];
            let max = errors[59_999];
            println!("{speed:?}: p99 {p99:?}, max {max:?}");
            assert!(p99 < Duration::from_millis(20) && max < Duration::from_millis(20), "{p99:?}, {max:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_polling_does_not_delay_later_records() {
        let mut player = test_player(records_at((0..100).map(|second| second * 1000)), Speed::Recorded);
        let start = Instant::now();
        for offset in 0..100 {
            assert_eq!(next_offset(&mut player).await, Some(offset));
            let late = start.elapsed() - Duration::from_secs(offset);
            assert!(late < Duration::from_millis(5), "record {offset} is {late:?} late");
            tokio::time::sleep(Duration::from_millis(offset * 9)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_source_causes_no_burst() {
        let stalled = stream::once(Box::pin(async {
            tokio::time::sleep(Duration::from_secs(600)).await;
            Ok(test_record(1, 1000))
        }));
        let source = records_at([0]).chain(stalled).chain(records_at([2000, 3000]));
        let mut player = test_player(Box::pin(source), Speed::Recorded);
        let mut came = Vec::new();
        let start = Instant::now();
        while next_offset(&mut player).await.is_some() {
            came.push(start.elapsed().as_secs());
        }
        assert_eq!(came, [0, 600, 601, 602]);
    }

    #[tokio::test(start_paused = true)]
    async fn control_reaches_a_player_that_waits() {
        let mut player =
            test_player(records_at([0, 3_600_000, 7_200_000, 7_260_000, 7_320_000]), Speed::Recorded);
        let control = player.control();
        assert_eq!(control.position().timestamp, None);
        assert_eq!(next_offset(&mut player).await, Some(0));
        let hurry = async {
            tokio::time::sleep(Duration::from_secs(1800)).await;
            assert_eq!(control.position().timestamp, Some(Timestamp(1_800_000)));
            control.set_speed(Speed::Times(1800.0)).expect("a speed");
        };
        let start = Instant::now();
        let (offset, ()) = tokio::join!(next_offset(&mut player), hurry);
        assert_eq!((offset, start.elapsed().as_secs()), (Some(1), 1801));

        control.pause();
        assert!(is_stalled(&mut player).await && control.position().is_paused);
        assert_eq!(control.position().timestamp, Some(Timestamp(3_600_000)), "time stands still");
        control.step(1);
        assert_eq!(next_offset(&mut player).await, Some(2));
        assert!(is_stalled(&mut player).await);
        let step = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            control.step(1);
        };
        assert_eq!(tokio::join!(next_offset(&mut player), step).0, Some(3));
        control.set_speed(Speed::FlatOut).expect("a speed");
        assert!(is_stalled(&mut player).await, "paused at whatever speed");
        control.resume();
        assert_eq!(next_offset(&mut player).await, Some(4));
        assert_eq!(next_offset(&mut player).await, None);
        let position = control.position();
        assert_eq!((position.handed_out, position.read, position.is_paused), (5, 5, false));
    }

    #[tokio::test(start_paused = true)]
    async fn filtered_records_are_counted_but_add_no_wait() {
        let schedule = Schedule::new(Speed::Recorded, Some(Duration::from_secs(1))).expect("a speed");
        let filter = Filter { keys: vec!["rare".into()], ..Filter::default() };
        let mut player =
            Player::new(records_at((0..3000).map(|second| second * 1000)), schedule, filter, u64::MAX);
        let start = Instant::now();
        let mut came = Vec::new();
        while let Some(offset) = next_offset(&mut player).await {
            came.push((offset, start.elapsed().as_secs()));
        }
        assert_eq!(came, [(0, 0), (1000, 1), (2000, 2)]);
        assert_eq!((player.control().position().handed_out, player.control().position().read), (3, 3000));
    }

    #[tokio::test(start_paused = true)]
    async fn it_ends_after_as_many_records_as_were_wanted() {
        let schedule = Schedule::new(Speed::FlatOut, None).expect("a speed");
        let mut player = Player::new(records_at(0..10), schedule, Filter::default(), 2);
        let mut came = Vec::new();
        while let Some(offset) = next_offset(&mut player).await {
            came.push(offset);
        }
        assert_eq!(came, [0, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_error_comes_at_once_and_the_record_behind_it_when_it_is_due() {
        let failure = ConsumeError::InvalidSettings("a partition is gone".into());
        let source = records_at([0]).chain(stream::iter([Err(failure.clone())])).chain(records_at([5000]));
        let mut player = test_player(Box::pin(source), Speed::Recorded);
        let start = Instant::now();
        assert_eq!(next_offset(&mut player).await, Some(0));
        assert_eq!(player.next().await, Some(Err(failure)));
        assert_eq!(start.elapsed().as_secs(), 0);
        assert_eq!((next_offset(&mut player).await, start.elapsed().as_secs()), (Some(0), 5));
    }
}
