//! Detects a broker that is much slower than the others. Every commit waits for the slowest in-sync replica.
//!
//! Heartbeats carry two kinds of times: the sender's syncs, and its waits as a leader for each follower's acknowledgements. The active
//! controller compares each broker with its peers, so a cluster that is slow as a whole has no slow broker. Any doubt favours the broker:
//!
//! - Three quarters of its times must be slow, over some seconds. Or it is slow in *spells*, which add up to a third of a longer time.
//! - Every leader that waits for it must see it as slow, because the slow end of a link may be the leader's.
//! - A broker that writes much more than its peers, or as much as a basic volume can, is busy, and not slow.
//!
//! The verdict becomes the flag [`Broker::is_slow`](crate::controller::image::Broker::is_slow) only while [`may_relieve`] holds.
//! The controller then relieves the broker, and leaders take it out of their ISRs. It keeps following, so its times keep arriving.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quire_protocol::BrokerId;

use crate::Time;
use crate::controller::image::{BrokerState, Image};

/// A slow broker takes more than this many times as long as its peers.
const SLOW_FACTOR: u32 = 4;
/// Fewer times prove nothing: one pause of a process makes a few of them long.
const SAMPLES_MIN: usize = 4;
/// Times are kept for this many observation spans, so that a few very long syncs are enough for a verdict.
const SPANS_KEPT: u32 = 5;
/// A broker is slow if its spells fill this share of the kept spans.
const SPELLS_SHARE_SLOW: f64 = 1.0 / 3.0;
/// A slow broker does not return while its spells fill this share of its wait.
const SPELLS_SHARE_RETURN: f64 = 0.1;
/// The wait before a return is at most this multiple of the first. It resets once the broker has served for that long.
const RETURN_FACTOR_MAX: u32 = 64;
/// A load below this explains no slowness (bytes per second).
const BUSY_LOAD_MIN: u64 = 16 << 20;
/// A basic cloud volume writes faster than this (bytes per second).
const DISK_BYTES_PER_SECOND: u64 = 100_000_000;
/// A small sync counts as this load, because volumes also limit operations (bytes).
const SYNC_LOAD_MIN: u64 = 32 << 10;

/// The times by which [`SlowBrokers`] decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlownessLimits {
    /// A sync that takes at most this long is never slow.
    pub sync_floor: Duration,
    /// The same for the wait for an acknowledgement.
    pub ack_floor: Duration,
    /// How long a broker is observed for a verdict.
    pub span: Duration,
    /// How long a slow broker must be quick before its first return.
    pub return_after: Duration,
}

/// The times that a broker has measured since its last heartbeat.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TimesReport {
    /// The mean of its syncs, each as [`sync_delay`] counts it; `None` if there was none.
    pub sync: Option<Duration>,
    /// The sum of [`sync_load`] over its syncs.
    pub load_bytes: u64,
    /// Its mean wait for each follower that has acknowledged records.
    pub acks: Vec<(BrokerId, Duration)>,
}

/// The figures of a slow broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slowness {
    /// The kind of time that is slow.
    pub measure: Measure,
    /// The broker's median time, or that during its spells.
    pub time: Duration,
    /// The median time of its peers.
    pub peers: Duration,
}

/// A kind of time by which brokers are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Measure {
    /// The broker's syncs.
    Syncs,
    /// The leaders' waits for the broker's acknowledgements, which include the network.
    Acks,
}

/// The verdict on one broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// It is not known to be slow.
    Normal,
    /// It is slow, or has not been quick for long enough. The figures are the last slow ones; a new controller has none at first.
    Slow(Option<Slowness>),
}

/// The recent times of all brokers, during one term of the active controller.
#[derive(Debug)]
pub struct SlowBrokers {
    limits: SlownessLimits,
    brokers: BTreeMap<BrokerId, BrokerTimes>,
}

#[derive(Debug)]
struct BrokerTimes {
    epoch: u64,
    syncs: Series<Duration>,
    loads: Series<u64>,
    /// The waits for this broker, by leader.
    acks: BTreeMap<BrokerId, Series<Duration>>,
    pace: Pace,
    /// When it was last slow or fenced.
    slow_at: Time,
    /// When its load last explained any slowness.
    busy_at: Option<Time>,
    /// When it last returned.
    returned_at: Option<Time>,
    return_after: Duration,
}

/// Samples with their arrival times, oldest first.
#[derive(Debug, Default)]
struct Series<T>(VecDeque<(Time, T)>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Quartiles {
    lower: Duration,
    median: Duration,
}

/// The times of a series that exceed a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Spells {
    /// The time that they cover. Their number would understate it, because a slow disk completes fewer syncs.
    total: Duration,
    /// The time that all samples cover.
    observed: Duration,
    samples: usize,
    median: Duration,
}

/// Returns the part of a sync's time that its size does not explain.
pub fn sync_delay(bytes: u64, took: Duration) -> Duration {
    took.saturating_sub(Duration::from_secs_f64(bytes as f64 / DISK_BYTES_PER_SECOND as f64))
}

/// Returns the load that a sync puts on a disk (bytes).
pub fn sync_load(bytes: u64) -> u64 {
    bytes.max(SYNC_LOAD_MIN)
}

/// Whether the cluster can do without this broker: more than half of all brokers serve, are not slow, and can write.
pub fn may_relieve(image: &Image, broker: BrokerId) -> bool {
    let others = image.brokers().filter(|other| other.id != broker && !other.is_slow);
    let fit = others.filter(|other| matches!(other.state, BrokerState::Unfenced | BrokerState::Draining));
    2 * fit.count() > image.brokers().len()
}

impl SlownessLimits {
    /// Returns the limits for a cluster with this longest round trip. A broker that is only far away stays in sync.
    pub fn for_round_trip(round_trip_max: Duration) -> SlownessLimits {
        let sync_floor = Duration::from_millis(100);
        SlownessLimits {
            sync_floor,
            ack_floor: sync_floor + round_trip_max,
            span: Duration::from_secs(6),
            return_after: Duration::from_secs(10),
        }
    }

    fn floor(&self, measure: Measure) -> Duration {
        match measure {
            Measure::Syncs => self.sync_floor,
            Measure::Acks => self.ack_floor,
        }
    }
}

impl SlowBrokers {
    /// Creates a newly active controller's state. The brokers that the image marks as slow stay so until they have been quick.
    pub fn new(limits: SlownessLimits) -> SlowBrokers {
        SlowBrokers { limits, brokers: BTreeMap::new() }
    }

    /// Records the times in a broker's heartbeat, and returns the verdict on that broker.
    pub fn judge(&mut self, now: Time, image: &Image, broker: BrokerId, report: &TimesReport) -> Pace {
        self.follow_image(now, image);
        self.record(now, broker, report);
        let Some(known) = self.brokers.get(&broker) else { return Pace::Normal };
        let was_slow = known.pace != Pace::Normal;
        let span = self.limits.span;
        // Times from a busy period stay in use for a span. The peers' median follows a fall of their load within half of one.
        let busy_at = if self.is_busy(now, broker, span) { Some(now) } else { known.busy_at };
        let is_excused =
            || busy_at.is_some_and(|at| now.since(at) <= span) || self.is_busy(now, broker, span / 2);
        let found = [Measure::Syncs, Measure::Acks]
            .into_iter()
            .find_map(|measure| self.compare(now, broker, measure, was_slow))
            .or_else(|| self.find_spells(now, broker))
            .filter(|_| was_slow || !is_excused());
        let known = self.brokers.get_mut(&broker).expect("it was just found");
        known.busy_at = busy_at;
        known.update_pace(now, found, self.limits.return_after);
        known.pace
    }

    fn follow_image(&mut self, now: Time, image: &Image) {
        self.brokers.retain(|id, _| image.broker(*id).is_some());
        for broker in image.brokers() {
            let fresh = |return_after, returned_at| BrokerTimes {
                epoch: broker.epoch,
                syncs: Series::default(),
                loads: Series::default(),
                acks: BTreeMap::new(),
                pace: if broker.is_slow { Pace::Slow(None) } else { Pace::Normal },
                slow_at: now,
                busy_at: None,
                returned_at,
                return_after,
            };
            let known =
                self.brokers.entry(broker.id).or_insert_with(|| fresh(self.limits.return_after, None));
            // A restarted broker may have another disk.
            if known.epoch != broker.epoch {
                *known = fresh(known.return_after, known.returned_at);
            }
            // A fenced broker reports no times, which does not make it quick.
            if !broker.is_active() {
                known.slow_at = now;
            }
            known.acks.retain(|leader, _| image.broker(*leader).is_some());
        }
    }

    fn record(&mut self, now: Time, broker: BrokerId, report: &TimesReport) {
        let span = self.limits.span;
        let Some(known) = self.brokers.get_mut(&broker) else { return };
        known.loads.push(now, report.load_bytes, span);
        if let Some(time) = report.sync {
            known.syncs.push(now, time, span);
        }
        for (follower, wait) in &report.acks {
            if let Some(known) = self.brokers.get_mut(follower) {
                known.acks.entry(broker).or_default().push(now, *wait, span);
            }
        }
    }

    /// Returns the figures if the broker is slow by this measure. One that was slow stays so while half of its times are.
    fn compare(&self, now: Time, broker: BrokerId, measure: Measure, was_slow: bool) -> Option<Slowness> {
        let quartiles =
            |known: &BrokerTimes| known.best(measure, |times| times.quartiles(now, self.limits.span));
        let own = quartiles(&self.brokers[&broker])?;
        let time = if was_slow { own.median } else { own.lower };
        if time <= self.limits.floor(measure) {
            return None;
        }
        let peers = upper_median(self.peers_of(broker).filter_map(quartiles).map(|peer| peer.median))?;
        (time > peers.saturating_mul(SLOW_FACTOR)).then_some(Slowness { measure, time: own.median, peers })
    }

    /// Returns the figures if the broker is slow in spells, and its peers are not.
    fn find_spells(&self, now: Time, broker: BrokerId) -> Option<Slowness> {
        let known = &self.brokers[&broker];
        let span = self.limits.span;
        let kept = span * SPANS_KEPT;
        let (window, total_min) = match known.pace {
            Pace::Normal => {
                // Times from a busy period, or from before a return, do not count.
                let start = known.busy_at.map(|at| at + span).max(known.returned_at);
                (
                    start.map_or(kept, |start| kept.min(now.since(start.min(now)))),
                    kept.mul_f64(SPELLS_SHARE_SLOW),
                )
            }
            // Only the end of the wait is checked, so that a broker that has recovered returns on time.
            Pace::Slow(_) if now.since(known.slow_at) < known.return_after => return None,
            Pace::Slow(_) => {
                let window = kept.min(known.return_after);
                (window, window.mul_f64(SPELLS_SHARE_RETURN))
            }
        };

        [Measure::Syncs, Measure::Acks].into_iter().find_map(|measure| {
            let spells = |of: &BrokerTimes, limit| of.best(measure, |times| times.spells(now, window, limit));
            let own = spells(known, self.limits.floor(measure))?;
            if own.total <= total_min || (known.pace == Pace::Normal && own.samples < SAMPLES_MIN) {
                return None;
            }

            // On a busy machine all brokers have spells, although not of the same height or at the same time.
            let slow_time = |peer| Some(spells(peer, own.median / SLOW_FACTOR)?.scaled_to(window));
            if own.total <= upper_median(self.peers_of(broker).filter_map(slow_time))? * SLOW_FACTOR {
                return None;
            }

            let median =
                |peer: &BrokerTimes| Some(peer.best(measure, |times| times.quartiles(now, span))?.median);
            let peers = upper_median(self.peers_of(broker).filter_map(median))?;
            (own.median > peers.saturating_mul(SLOW_FACTOR)).then_some(Slowness {
                measure,
                time: own.median,
                peers,
            })
        })
    }

    /// Whether the broker writes as much as a basic volume can, or much and a quarter more than its peers. Relief would not lighten
    /// its load, because it keeps following.
    fn is_busy(&self, now: Time, broker: BrokerId, span: Duration) -> bool {
        let load = |known: &BrokerTimes| known.loads.rate(now, span);
        let peers = upper_median(self.peers_of(broker).map(load)).unwrap_or(0);
        load(&self.brokers[&broker])
            > peers.saturating_add(peers / 4).clamp(BUSY_LOAD_MIN, DISK_BYTES_PER_SECOND)
    }

    fn peers_of(&self, broker: BrokerId) -> impl Iterator<Item = &BrokerTimes> {
        self.brokers.iter().filter(move |(id, _)| **id != broker).map(|(_, known)| known)
    }
}

impl Spells {
    /// Extrapolates the total, for a broker that has times for only a part of the window.
    fn scaled_to(self, window: Duration) -> Duration {
        window.mul_f64(self.total.div_duration_f64(self.observed))
    }
}

impl BrokerTimes {
    /// Summarizes one kind of times. Of several leaders' waits, the most favourable counts.
    fn best<T: Ord>(
        &self,
        measure: Measure,
        summarize: impl Fn(&Series<Duration>) -> Option<T>,
    ) -> Option<T> {
        match measure {
            Measure::Syncs => summarize(&self.syncs),
            Measure::Acks => self.acks.values().filter_map(summarize).min(),
        }
    }

    /// A broker without recent times counts as quick, so that an idle cluster gets all its replicas back.
    fn update_pace(&mut self, now: Time, found: Option<Slowness>, first_wait: Duration) {
        match (found, self.pace) {
            (Some(_), pace) => {
                if pace == Pace::Normal {
                    let longest = first_wait * RETURN_FACTOR_MAX;
                    let is_flapping = self.returned_at.is_some_and(|at| now.since(at) < longest);
                    self.return_after =
                        if is_flapping { longest.min(2 * self.return_after) } else { first_wait };
                }
                self.pace = Pace::Slow(found);
                self.slow_at = now;
            }
            (None, Pace::Slow(_)) if now.since(self.slow_at) >= self.return_after => {
                self.pace = Pace::Normal;
                self.returned_at = Some(now);
            }
            (None, _) => {}
        }
    }
}

impl<T> Series<T> {
    fn push(&mut self, now: Time, sample: T, span: Duration) {
        // Samples from before a pause say nothing about the present.
        let has_paused = self.0.back().is_some_and(|(at, _)| now.since(*at) > span);
        let kept = if has_paused { Duration::ZERO } else { span * SPANS_KEPT };
        while self.0.front().is_some_and(|(at, _)| now.since(*at) > kept) {
            self.0.pop_front();
        }
        self.0.push_back((now, sample));
    }
}

impl Series<Duration> {
    /// Summarizes the newest samples that cover `span`. Returns `None` if there are too few, or none is recent.
    fn quartiles(&self, now: Time, span: Duration) -> Option<Quartiles> {
        let (newest, _) = self.0.back().filter(|(at, _)| now.since(*at) <= span)?;
        let covering = self.0.iter().rev().position(|(at, _)| newest.since(*at) >= span)? + 1;
        let mut times: Vec<_> =
            self.0.iter().rev().take(covering.max(SAMPLES_MIN)).map(|(_, time)| *time).collect();
        // The samples must be spread over the span: after a lull, a short burst would outvote the one before it.
        let is_old = |(at, _): &&(Time, Duration)| newest.since(*at) >= span / 2;
        if times.len() < SAMPLES_MIN || self.0.iter().rev().take(times.len()).filter(is_old).count() < 2 {
            return None;
        }
        times.sort_unstable();
        Some(Quartiles { lower: times[(times.len() - 1) / 4], median: times[times.len() / 2] })
    }

    /// Summarizes the samples of the last `window` that exceed `limit`. Each sample covers the time since the one before it.
    fn spells(&self, now: Time, window: Duration, limit: Duration) -> Option<Spells> {
        let pairs = self.0.iter().zip(self.0.iter().skip(1));
        let recent = pairs.filter(|(_, (at, _))| now.since(*at) < window);
        let covered = recent.map(|((before, _), (at, time))| (at.since(*before), *time));
        let observed: Duration = covered.clone().map(|(length, _)| length).sum();
        if observed.is_zero() {
            return None;
        }

        let slow = covered.filter(|(_, time)| *time > limit);
        Some(Spells {
            total: slow.clone().map(|(length, _)| length).sum(),
            observed,
            samples: slow.clone().count(),
            median: upper_median(slow.map(|(_, time)| time)).unwrap_or_default(),
        })
    }
}

impl Series<u64> {
    /// Returns the sum per second over the last `span`.
    fn rate(&self, now: Time, span: Duration) -> u64 {
        let recent = self.0.iter().filter(|(at, _)| now.since(*at) < span);
        (recent.map(|(_, amount)| *amount as f64).sum::<f64>() / span.as_secs_f64()) as u64
    }
}

/// Of two peers the slower one counts, so a broker is slow only if it is slower than most.
fn upper_median<T: Ord + Copy>(values: impl Iterator<Item = T>) -> Option<T> {
    let mut values: Vec<_> = values.collect();
    values.sort_unstable();
    values.get(values.len() / 2).copied()
}
