//! Virtual time and the deterministic event queue.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use quire_engine::Time;

/// The event queue. Simultaneous events keep the order in which they were scheduled.
#[derive(Debug)]
pub struct Schedule<T> {
    now: Time,
    scheduled: u64,
    /// Time, sequence number and slot. Events are large, so the heap does not hold them.
    queue: BinaryHeap<Reverse<(Time, u64, usize)>>,
    slots: Vec<Option<T>>,
    free: Vec<usize>,
}

impl<T> Default for Schedule<T> {
    fn default() -> Schedule<T> {
        Schedule {
            now: Time::ZERO,
            scheduled: 0,
            queue: BinaryHeap::new(),
            slots: Vec::new(),
            free: Vec::new(),
        }
    }
}

impl<T> Schedule<T> {
    /// The current virtual time.
    pub fn now(&self) -> Time {
        self.now
    }

    /// Schedules an event after a delay.
    pub fn after(&mut self, delay: Duration, what: T) {
        self.at(self.now + delay, what);
    }

    /// Schedules an event at `moment`, or now if that is past.
    pub fn at(&mut self, moment: Time, what: T) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(what);
        self.queue.push(Reverse((moment.max(self.now), self.scheduled, slot)));
        self.scheduled += 1;
    }

    /// Advances the time. Overdue events happen next, in order.
    pub fn skip(&mut self, time: Duration) {
        self.now = self.now + time;
    }

    /// Advances to the next event and returns it, unless it is after `until`.
    pub fn next(&mut self, until: Time) -> Option<T> {
        let Reverse((moment, _, slot)) = *self.queue.peek()?;
        if moment > until {
            self.now = self.now.max(until);
            return None;
        }
        self.now = self.now.max(moment);
        self.queue.pop();
        self.free.push(slot);
        self.slots[slot].take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_then_insertion() {
        let mut schedule = Schedule::default();
        schedule.after(Duration::from_millis(2), "c");
        schedule.after(Duration::from_millis(1), "a");
        schedule.after(Duration::from_millis(1), "b");
        let end = Time::after_origin(Duration::from_secs(1));
        assert_eq!(std::iter::from_fn(|| schedule.next(end)).collect::<Vec<_>>(), ["a", "b", "c"]);
        assert_eq!(schedule.now(), Time::after_origin(Duration::from_millis(2)));
    }

    #[test]
    fn events_after_the_limit_stay_queued() {
        let mut schedule = Schedule::default();
        schedule.after(Duration::from_secs(2), ());
        assert_eq!(schedule.next(Time::after_origin(Duration::from_secs(1))), None);
        assert_eq!(schedule.next(Time::after_origin(Duration::from_secs(3))), Some(()));
    }
}
