//! Measures the outage after a fault: the longest time for which any partition acknowledged no write.

use std::time::Duration;

/// Tracks each partition's last acknowledgement and the current fault.
#[derive(Debug)]
pub struct Availability {
    /// When each partition last acknowledged a write.
    last: Vec<Duration>,
    fault: Option<CurrentFault>,
    outages: Vec<Duration>,
}

#[derive(Debug)]
struct CurrentFault {
    since: Duration,
    /// The longest completed gap of any partition.
    longest: Duration,
}

impl Availability {
    /// Creates a tracker for `partitions` partitions.
    pub fn new(partitions: u32) -> Availability {
        Availability { last: vec![Duration::ZERO; partitions as usize], fault: None, outages: Vec::new() }
    }

    /// Records an acknowledgement.
    pub fn record_ack(&mut self, partition: u32, now: Duration) {
        let Some(last) = self.last.get_mut(partition as usize) else { return };
        if let Some(fault) = &mut self.fault {
            fault.longest = fault.longest.max(now.saturating_sub(fault.since.max(*last)));
        }
        *last = now;
    }

    /// Records the start of a fault. Later gaps are attributed to it.
    pub fn start_fault(&mut self, now: Duration) {
        self.end_fault(now);
        self.fault = Some(CurrentFault { since: now, longest: Duration::ZERO });
    }

    /// Returns whether every partition has acknowledged a write since `time`.
    pub fn all_acked_since(&self, time: Duration) -> bool {
        self.last.iter().all(|last| *last > time)
    }

    /// Ends the current fault and returns its outage.
    pub fn end_fault(&mut self, now: Duration) -> Option<Duration> {
        let fault = self.fault.take()?;
        let open = self.last.iter().map(|last| now.saturating_sub(fault.since.max(*last)));
        // Count open gaps too: a partition that has not recovered was unavailable for at least that long.
        let outage = open.max().unwrap_or_default().max(fault.longest);
        self.outages.push(outage);
        Some(outage)
    }

    /// Returns the outage of each ended fault, in order.
    pub fn outages(&self) -> &[Duration] {
        &self.outages
    }
}

/// Returns the nearest-rank percentile for the fraction `share`; `None` if `sorted` is empty.
pub fn percentile(sorted: &[Duration], share: f64) -> Option<Duration> {
    let place = (share * sorted.len() as f64).ceil().max(1.0) as usize;
    sorted.get(place.min(sorted.len()).checked_sub(1)?).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn outage_is_the_longest_gap_since_the_fault() {
        let mut availability = Availability::new(2);
        availability.record_ack(0, ms(90));
        availability.record_ack(1, ms(95));
        availability.start_fault(ms(100));
        // An acknowledgement that was in flight at the fault does not hide the outage.
        availability.record_ack(0, ms(101));
        availability.record_ack(1, ms(130));
        assert!(availability.all_acked_since(ms(100)) && !availability.all_acked_since(ms(101)));
        availability.record_ack(0, ms(801));
        availability.record_ack(1, ms(802));
        availability.record_ack(0, ms(803));
        assert_eq!(availability.end_fault(ms(804)), Some(ms(700)));
        assert_eq!(availability.end_fault(ms(805)), None);
    }

    #[test]
    fn unrecovered_partition_counts_as_an_outage() {
        let mut availability = Availability::new(2);
        availability.start_fault(ms(100));
        availability.record_ack(0, ms(110));
        assert_eq!(availability.end_fault(ms(5_110)), Some(ms(5_010)));
        assert_eq!(availability.outages(), [ms(5_010)]);
    }

    #[test]
    fn percentile_uses_nearest_rank() {
        let sorted = [ms(1), ms(2), ms(3), ms(4)];
        assert_eq!(percentile(&sorted, 0.5), Some(ms(2)));
        assert_eq!(percentile(&sorted, 0.99), Some(ms(4)));
        assert_eq!(percentile(&[], 0.5), None);
    }
}
