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
    coming: BinaryHeap<Reverse<(Time, u64, usize)>>,
    places: Vec<Option<T>>,
    free: Vec<usize>,
}

impl<T> Default for Schedule<T> {
    fn default() -> Schedule<T> {
        Schedule {
            now: Time::ZERO,
            scheduled: 0,
            coming: BinaryHeap::new(),
            places: Vec::new(),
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
        let place = self.free.pop().unwrap_or_else(|| {
            self.places.push(None);
            self.places.len() - 1
        });
        self.places[place] = Some(what);
        self.coming.push(Reverse((moment.max(self.now), self.scheduled, place)));
        self.scheduled += 1;
    }

    /// Advances the time. Overdue events happen next, in order.
    pub fn skip(&mut self, time: Duration) {
        self.now = self.now + time;
    }

    /// Advances to the next event and returns it, unless it is after `until`.
    pub fn next(&mut self, until: Time) -> Option<T> {
        let Reverse((moment, _, place)) = *self.coming.peek()?;
        if moment > until {
            self.now = self.now.max(until);
            return None;
        }
        self.now = self.now.max(moment);
        self.coming.pop();
        self.free.push(place);
        self.places[place].take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn things_happen_by_time_and_then_in_the_order_they_were_scheduled() {
        let mut schedule = Schedule::default();
        schedule.after(Duration::from_millis(2), "c");
        schedule.after(Duration::from_millis(1), "a");
        schedule.after(Duration::from_millis(1), "b");
        let end = Time::after_origin(Duration::from_secs(1));
        assert_eq!(std::iter::from_fn(|| schedule.next(end)).collect::<Vec<_>>(), ["a", "b", "c"]);
        assert_eq!(schedule.now(), Time::after_origin(Duration::from_millis(2)));
    }

    #[test]
    fn what_lies_beyond_the_end_does_not_happen() {
        let mut schedule = Schedule::default();
        schedule.after(Duration::from_secs(2), ());
        assert_eq!(schedule.next(Time::after_origin(Duration::from_secs(1))), None);
        assert_eq!(schedule.next(Time::after_origin(Duration::from_secs(3))), Some(()));
    }
}
