//! The sampler, which drains the meters and reads the CPU time and memory of client and broker. It has its
//! own thread, so that a busy load cannot make it miss a second.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use quire_command::failure::Failure;

use super::measure::{Meter, Tally, percentile_us};
use super::probe::{BrokerSample, Probe};
use super::process::{self, Usage};
use super::report::Second;

/// How often memory is sampled and the progress line is updated.
const TICKS_PER_SECOND: u32 = 5;
/// A final interval shorter than this is merged into the previous second, because its rate would be unreliable.
const SECOND_MIN: Duration = Duration::from_millis(50);

/// The sampler's inputs.
#[derive(Debug)]
pub struct SamplerInputs {
    /// The producers' meters.
    pub producers: Vec<Arc<Meter>>,
    /// The consumers' meters.
    pub consumers: Vec<Arc<Meter>>,
    /// Reads the brokers' resource usage.
    pub probe: Probe,
}

/// One sampling interval, as the progress line shows it.
#[derive(Debug, Clone, Copy)]
pub struct Tick {
    /// Time since the measurement started.
    pub elapsed: Duration,
    /// The length of this interval.
    pub took: Duration,
    /// Records acknowledged in this interval, or records consumed if there are no producers.
    pub records: u64,
    /// Records since the measurement started.
    pub records_so_far: u64,
    /// The p99 latency in this interval (microseconds).
    pub p99_us: Option<f64>,
}

/// The samples of a whole measurement.
#[derive(Debug)]
pub struct Samples {
    /// Acknowledged records.
    pub produced: Tally,
    /// Consumed records.
    pub consumed: Tally,
    /// One entry per second.
    pub seconds: Vec<Second>,
    /// CPU seconds that this process used.
    pub client_cpu_seconds: f64,
    /// Peak memory of this process.
    pub client_memory: PeakMemory,
    /// Each broker's counters at the start.
    pub brokers_before: Vec<BrokerSample>,
    /// Each broker's counters at the end.
    pub brokers_after: Vec<BrokerSample>,
    /// Peak memory of the brokers.
    pub broker_memory: PeakMemory,
}

/// Peak memory (bytes).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PeakMemory {
    /// Resident memory.
    pub resident: Option<u64>,
    /// Resident memory that no file backs.
    pub anonymous: Option<u64>,
}

impl PeakMemory {
    fn observe(&mut self, resident: Option<u64>, anonymous: Option<u64>) {
        self.resident = self.resident.max(resident);
        self.anonymous = self.anonymous.max(anonymous);
    }
}

/// A handle to the sampler thread.
#[derive(Debug)]
pub struct Sampler {
    end: mpsc::Sender<Instant>,
    thread: JoinHandle<Samples>,
}

impl Sampler {
    /// Resets the meters and starts sampling. `watch` is called after every interval.
    pub fn start(
        sources: SamplerInputs,
        watch: impl FnMut(&Tick) + Send + 'static,
    ) -> Result<Sampler, Failure> {
        let (end, ended) = mpsc::channel();
        let (ready, started) = mpsc::channel();
        let body = move || {
            sources.producers.iter().chain(&sources.consumers).for_each(|meter| drop(meter.take()));
            let sampling = SamplerState::start(sources);
            let _ = ready.send(());
            sampling.run(&ended, watch)
        };
        let thread = Builder::new().name("sampler".into()).spawn(body);
        let thread =
            thread.map_err(|error| Failure::failed(format!("cannot start the sampling thread: {error}")))?;
        // If the thread panicked while starting, `finish` propagates the panic.
        let _ = started.recv();
        Ok(Sampler { end, thread })
    }

    /// Ends the measurement at `end` and returns its samples. Blocks while the brokers' metrics are fetched.
    pub fn finish(self, end: Instant) -> Samples {
        // Sending fails only if the thread panicked, which the join reports.
        let _ = self.end.send(end);
        self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

struct SamplerState {
    sources: SamplerInputs,
    start: Instant,
    samples: Samples,
    client_before: Option<Usage>,
    /// Counts of the current second.
    produced: Tally,
    consumed: Tally,
    client_then: Option<Usage>,
    broker_then: BrokerSample,
}

impl SamplerState {
    fn start(sources: SamplerInputs) -> SamplerState {
        let brokers = sources.probe.sample();
        let broker = BrokerSample::sum(&brokers);
        let client = process::usage_of_self();
        let samples = Samples {
            produced: Tally::default(),
            consumed: Tally::default(),
            seconds: Vec::new(),
            client_cpu_seconds: 0.0,
            client_memory: PeakMemory::default(),
            brokers_before: brokers.clone(),
            brokers_after: brokers,
            broker_memory: PeakMemory::default(),
        };
        SamplerState {
            sources,
            start: Instant::now(),
            samples,
            client_before: client,
            produced: Tally::default(),
            consumed: Tally::default(),
            client_then: client,
            broker_then: broker,
        }
    }

    fn run(mut self, ended: &mpsc::Receiver<Instant>, mut watch: impl FnMut(&Tick)) -> Samples {
        let tick = Duration::from_secs(1) / TICKS_PER_SECOND;
        let mut then = Duration::ZERO;
        for number in 1.. {
            let due = self.start + tick * number;
            match ended.recv_timeout(due.saturating_duration_since(Instant::now())) {
                Ok(end) => return self.finish(end),
                // The `Sampler` was dropped.
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => {}
            }
            let elapsed = self.start.elapsed();
            let moment = self.sample_tick(elapsed, elapsed.saturating_sub(then));
            watch(&moment);
            then = elapsed;
            if number.is_multiple_of(TICKS_PER_SECOND) {
                self.end_second(elapsed);
            }
        }
        self.samples
    }

    fn finish(mut self, end: Instant) -> Samples {
        let elapsed = end.saturating_duration_since(self.start);
        self.sample_tick(elapsed, Duration::ZERO);
        let then = self.samples.seconds.last().map_or(0.0, |second| second.at);
        let is_sliver = then > 0.0 && elapsed.as_secs_f64() < then + SECOND_MIN.as_secs_f64();
        self.end_second(elapsed);
        if is_sliver {
            merge_last_two(&mut self.samples.seconds);
        }
        let client = |usage: Option<Usage>| usage.map_or(0.0, |usage| usage.cpu_seconds);
        self.samples.client_cpu_seconds = client(self.client_then) - client(self.client_before);
        self.samples
    }

    /// Drains the meters and samples memory.
    fn sample_tick(&mut self, elapsed: Duration, took: Duration) -> Tick {
        let take = |meters: &[Arc<Meter>]| {
            meters.iter().fold(Tally::default(), |mut sum, meter| {
                sum.add(&meter.take());
                sum
            })
        };
        let (produced, consumed) = (take(&self.sources.producers), take(&self.sources.consumers));
        let shown = if self.sources.producers.is_empty() { &consumed } else { &produced };
        let timed = if consumed.latencies.is_empty() { shown } else { &consumed };
        let (records, p99_us) = (shown.records, percentile_us(&timed.latencies, 99.0));
        self.produced.add(&produced);
        self.consumed.add(&consumed);
        self.sample_memory();
        let in_second = if self.sources.producers.is_empty() { &self.consumed } else { &self.produced };
        let before =
            if self.sources.producers.is_empty() { &self.samples.consumed } else { &self.samples.produced };
        Tick { elapsed, took, records, records_so_far: before.records + in_second.records, p99_us }
    }

    fn sample_memory(&mut self) {
        if let Some(usage) = process::usage_of_self() {
            self.samples.client_memory.observe(Some(usage.memory_bytes), usage.anonymous_bytes);
        }
        if let Some(usage) = self.sources.probe.usage() {
            self.samples.broker_memory.observe(Some(usage.memory_bytes), usage.anonymous_bytes);
        }
    }

    fn end_second(&mut self, elapsed: Duration) {
        let client = process::usage_of_self();
        self.samples.brokers_after = self.sources.probe.sample();
        let broker = BrokerSample::sum(&self.samples.brokers_after);
        self.samples.broker_memory.observe(broker.memory_bytes, broker.anonymous_bytes);
        let (produced, consumed) = (std::mem::take(&mut self.produced), std::mem::take(&mut self.consumed));
        let client_cpu = client.zip(self.client_then).map(|(now, then)| now.cpu_seconds - then.cpu_seconds);
        let broker_cpu = broker.cpu_seconds.zip(self.broker_then.cpu_seconds).map(|(now, then)| now - then);
        self.samples.seconds.push(Second {
            at: elapsed.as_secs_f64(),
            produced_records: produced.records,
            produced_bytes: produced.bytes,
            consumed_records: consumed.records,
            consumed_bytes: consumed.bytes,
            acknowledgement_p50_us: percentile_us(&produced.latencies, 50.0),
            acknowledgement_p99_us: percentile_us(&produced.latencies, 99.0),
            end_to_end_p50_us: percentile_us(&consumed.latencies, 50.0),
            end_to_end_p99_us: percentile_us(&consumed.latencies, 99.0),
            client_cpu_seconds: client_cpu.unwrap_or(0.0),
            broker_cpu_seconds: broker_cpu,
            broker_memory_bytes: broker.memory_bytes,
            syncs: broker.syncs.zip(self.broker_then.syncs).map(|(now, then)| now.saturating_sub(then)),
        });
        self.samples.produced.add(&produced);
        self.samples.consumed.add(&consumed);
        (self.client_then, self.broker_then) = (client, broker);
    }
}

/// Returns the end of the first second in which the consumers have read the `backlog`, and every record from before that second.
/// `readers` is how often each record is read.
pub fn drained_after(seconds: &[Second], backlog: u64, readers: u64) -> Option<f64> {
    let (mut written, mut read) = (backlog, 0);
    seconds.iter().find_map(|second| {
        read += second.consumed_records;
        let is_drained = read >= written * readers;
        written += second.produced_records;
        is_drained.then_some(second.at)
    })
}

/// Merges the last entry into the previous one, which keeps its own latency percentiles.
fn merge_last_two(seconds: &mut Vec<Second>) {
    let Some(sliver) = seconds.pop() else { return };
    let Some(last) = seconds.last_mut() else { return };
    last.at = last.at.max(sliver.at);
    last.produced_records += sliver.produced_records;
    last.produced_bytes += sliver.produced_bytes;
    last.consumed_records += sliver.consumed_records;
    last.consumed_bytes += sliver.consumed_bytes;
    last.client_cpu_seconds += sliver.client_cpu_seconds;
    last.broker_cpu_seconds = last.broker_cpu_seconds.zip(sliver.broker_cpu_seconds).map(|(a, b)| a + b);
    last.syncs = last.syncs.zip(sliver.syncs).map(|(a, b)| a + b);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_is_drained_once_every_reader_has_the_earlier_records() {
        let second =
            |at, consumed_records| Second { at, produced_records: 10, consumed_records, ..Second::default() };
        let seconds = [second(1.0, 60), second(2.0, 49), second(3.0, 11)];
        assert_eq!(drained_after(&seconds, 100, 1), Some(3.0));
        assert_eq!(drained_after(&seconds, 30, 2), Some(1.0));
        assert_eq!(drained_after(&seconds, 100, 2), None);
    }

    #[test]
    fn short_last_interval_is_merged() {
        let second =
            |at, produced_records, syncs| Second { at, produced_records, syncs, ..Second::default() };
        let mut seconds = vec![second(1.0, 5, Some(1)), second(2.001, 7, Some(2)), second(1.999, 3, None)];
        merge_last_two(&mut seconds);
        assert_eq!(seconds, [second(1.0, 5, Some(1)), second(2.001, 10, None)]);
    }

    #[test]
    fn sampler_discards_earlier_counts_and_totals_match() {
        let (meter, consumed) = (Arc::new(Meter::default()), Arc::new(Meter::default()));
        meter.tally().count_with_latency(1000, 5);
        let sources = SamplerInputs {
            producers: vec![Arc::clone(&meter)],
            consumers: vec![Arc::clone(&consumed)],
            probe: Probe::default(),
        };
        let (sender, received) = mpsc::channel();
        let watch = move |moment: &Tick| sender.send(*moment).expect("the receiver is alive");
        let sampler = Sampler::start(sources, watch).expect("the thread spawns");
        let mut seen = 0;
        while seen < 3 {
            meter.tally().count_with_latency(10, 2_000_000);
            consumed.tally().count(20);
            seen += received.recv().expect("the sampler is running").records;
        }
        let samples = sampler.finish(Instant::now());
        assert_eq!((samples.produced.records, samples.produced.bytes), (seen, 10 * seen));
        assert_eq!(samples.consumed.bytes, 20 * samples.consumed.records);
        assert_eq!(samples.produced.latencies.len(), seen);
        let in_seconds: u64 = samples.seconds.iter().map(|second| second.produced_records).sum();
        assert_eq!(in_seconds, seen);
        assert!(samples.seconds.iter().is_sorted_by(|a, b| a.at <= b.at));
        assert!(samples.client_memory.resident.is_some());
        assert_eq!(samples.broker_memory, PeakMemory::default(), "no broker was probed");
    }
}
