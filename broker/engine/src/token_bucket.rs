//! A token bucket for byte rates, which allows debt.
//!
//! A charge is never refused, because a batch cannot be split. It returns a [`Ticket`], and its sender waits until the debt up to
//! that ticket is repaid. Later charges do not lengthen that wait, so no sender starves, and a new rate applies to every wait at once.

use std::time::Duration;

use crate::time::Time;

/// The bucket's capacity, as a time: it holds at most the bytes that its rate allows in this long.
pub const BURST: Duration = Duration::from_secs(1);
/// The measured rate covers this many whole seconds.
const WINDOW_SECONDS: usize = 5;
/// Amounts are billionths of a byte, so that each nanosecond earns a whole number of them.
const UNITS_PER_BYTE: u128 = 1_000_000_000;

/// A position in the sequence of a bucket's charges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Ticket(u128);

/// The bytes that some clients may transfer, and statistics of their use.
#[derive(Debug, Clone)]
pub struct TokenBucket {
    /// Bytes per second; at least 1.
    rate: u64,
    /// The totals since the start. The bucket is in debt while `spent` is higher.
    earned: u128,
    spent: u128,
    updated_at: Time,
    time_in_debt: Duration,
    in_debt_until: Option<Time>,
    /// The bytes charged in the second of `updated_at`, and in each of the seconds before it.
    charged: [u64; WINDOW_SECONDS + 1],
}

/// The statistics of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BucketUsage {
    /// The bytes charged per second, over the last five whole seconds.
    pub bytes_per_second: u64,
    /// The total time in debt, during which senders had to wait.
    pub throttled_time: Duration,
    /// Whether the bucket was in debt within the last five seconds.
    pub is_throttled: bool,
}

impl TokenBucket {
    /// Creates a full bucket. `rate` is in bytes per second.
    pub fn new(now: Time, rate: u64) -> TokenBucket {
        let rate = rate.max(1);
        TokenBucket {
            rate,
            earned: units_earned(rate, BURST),
            spent: 0,
            updated_at: now,
            time_in_debt: Duration::ZERO,
            in_debt_until: None,
            charged: Default::default(),
        }
    }

    /// Changes the rate from now on. Debt stays, and is repaid at the new rate.
    pub fn set_rate(&mut self, now: Time, rate: u64) {
        self.advance(now);
        self.rate = rate.max(1);
        self.earned = self.earned.min(self.spent + units_earned(self.rate, BURST));
    }

    /// Charges bytes, and returns the ticket that follows them.
    pub fn charge(&mut self, now: Time, bytes: u64) -> Ticket {
        self.advance(now);
        self.spent += u128::from(bytes) * UNITS_PER_BYTE;
        self.charged[0] = self.charged[0].saturating_add(bytes);
        self.ticket()
    }

    /// Returns the ticket that follows all charges so far. It is the default ticket until the first byte is charged.
    pub fn ticket(&self) -> Ticket {
        Ticket(self.spent)
    }

    /// Returns how long it takes to repay the debt up to a ticket; zero if that is repaid.
    pub fn delay(&mut self, now: Time, ticket: Ticket) -> Duration {
        self.advance(now);
        self.time_to_earn(ticket.0)
    }

    /// Returns the statistics.
    pub fn usage(&mut self, now: Time) -> BucketUsage {
        self.advance(now);
        let window = Duration::from_secs(WINDOW_SECONDS as u64);
        BucketUsage {
            bytes_per_second: self.charged[1..].iter().fold(0_u64, |sum, bytes| sum.saturating_add(*bytes))
                / window.as_secs(),
            throttled_time: self.time_in_debt,
            is_throttled: self.spent > self.earned
                || self.in_debt_until.is_some_and(|end| now.since(end) < window),
        }
    }

    fn time_to_earn(&self, total: u128) -> Duration {
        let nanos = total.saturating_sub(self.earned).div_ceil(self.rate.into());
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Callers on several threads may pass times out of order. An earlier time changes nothing.
    fn advance(&mut self, now: Time) {
        let now = now.max(self.updated_at);
        let elapsed = now.since(self.updated_at);
        let in_debt = self.time_to_earn(self.spent).min(elapsed);
        if !in_debt.is_zero() {
            self.time_in_debt += in_debt;
            self.in_debt_until = Some(self.updated_at + in_debt);
        }
        let full = self.spent + units_earned(self.rate, BURST);
        self.earned = self.earned.saturating_add(units_earned(self.rate, elapsed)).min(full);
        let seconds = now.since(Time::ZERO).as_secs() - self.updated_at.since(Time::ZERO).as_secs();
        let shift = seconds.min(self.charged.len() as u64) as usize;
        self.charged.rotate_right(shift);
        self.charged[..shift].fill(0);
        self.updated_at = now;
    }
}

fn units_earned(rate: u64, time: Duration) -> u128 {
    u128::from(rate).saturating_mul(time.as_nanos())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn at(ms: u64) -> Time {
        Time::after_origin(Duration::from_millis(ms))
    }

    #[test]
    fn burst_is_free_and_debt_is_repaid_in_order() {
        let mut bucket = TokenBucket::new(at(0), 1000);
        let tickets = [1000, 500, 2000].map(|bytes| bucket.charge(at(60_000), bytes));
        assert_eq!(tickets.map(|ticket| bucket.delay(at(60_000), ticket).as_millis()), [0, 500, 2500]);
        assert_eq!(tickets.map(|ticket| bucket.delay(at(60_600), ticket).as_millis()), [0, 0, 1900]);
    }

    #[test]
    fn new_rate_applies_to_the_debt_and_the_savings() {
        let mut bucket = TokenBucket::new(at(0), u64::MAX);
        bucket.set_rate(at(5), 10);
        let ticket = bucket.charge(at(5), 1010);
        assert_eq!(bucket.delay(at(5), ticket), Duration::from_secs(100));
        bucket.set_rate(at(5), 1000);
        assert_eq!(bucket.delay(at(0), ticket), Duration::from_secs(1));
    }

    #[test]
    fn usage_shows_the_recent_rate_and_the_time_in_debt() {
        let mut bucket = TokenBucket::new(at(0), 1000);
        bucket.charge(at(100), 3000);
        let usage = |bucket: &mut TokenBucket, ms| {
            let usage = bucket.usage(at(ms));
            (usage.bytes_per_second, usage.throttled_time.as_millis(), usage.is_throttled)
        };
        assert_eq!(usage(&mut bucket, 100), (0, 0, true));
        assert_eq!(usage(&mut bucket, 5900), (600, 2000, true));
        assert_eq!(usage(&mut bucket, 7100), (0, 2000, false));
    }

    proptest! {
        /// Each sender waits for its own ticket, and then sends again at once.
        #[test]
        fn greedy_senders_get_the_rate_and_take_turns(
            rate in 1_u64..1 << 32,
            sizes in proptest::collection::vec(1_u64..1 << 24, 1..8),
        ) {
            let mut bucket = TokenBucket::new(Time::ZERO, rate);
            let (mut due, mut turns) = (vec![Time::ZERO; sizes.len()], vec![0_u32; sizes.len()]);
            let mut sent = 0_u128;
            for _ in 0..200 {
                let next = (0..sizes.len()).min_by_key(|sender| (due[*sender], turns[*sender])).expect("a sender");
                let (now, one_round) = (due[next], u128::from(sizes.iter().sum::<u64>()));
                let paced = units_earned(rate, now.since(Time::ZERO)) / UNITS_PER_BYTE;
                prop_assert!(sent <= paced + u128::from(rate) + one_round, "too fast");
                prop_assert!(sent >= paced, "too slow");
                let ticket = bucket.charge(now, sizes[next]);
                due[next] = now + bucket.delay(now, ticket);
                prop_assert_eq!(bucket.clone().delay(due[next], ticket), Duration::ZERO);
                (sent, turns[next]) = (sent + u128::from(sizes[next]), turns[next] + 1);
            }
            prop_assert!(turns.iter().all(|count| *count + 1 >= 200 / sizes.len() as u32), "{turns:?}");
        }
    }
}
