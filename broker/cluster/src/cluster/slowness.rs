//! The times in heartbeats, and the controller's verdict on them. `quire_engine::controller::brokers::slowness` decides.

use std::time::Duration;

use quire_engine::controller::brokers::slowness::{Measure, Pace, Slowness, TimesReport};
use quire_host::metadata_log::Metadata;
use quire_node::findings::Finding;
use quire_node::health_checks::Check;
use quire_protocol::rpc::peer;
use quire_protocol::{BrokerId, CollectBTree, sentence};

use super::view::ClusterView;

impl ClusterView {
    /// Returns the figures by which the controller has found this broker slow, while it is.
    pub fn slowness(&self) -> Option<Slowness> {
        self.heartbeat.slowness()
    }

    /// Reports that this broker is slow.
    pub fn slowness_finding(&self) -> Option<Finding> {
        let is_relieved = self.metadata.image().broker(self.broker).is_some_and(|known| known.is_slow);
        let slowness = self.slowness();
        (is_relieved || slowness.is_some()).then(|| describe(self.broker, slowness, is_relieved))
    }
}

pub(super) fn encode_times(report: TimesReport) -> peer::Times {
    let wait = |(follower, wait): (BrokerId, Duration)| (follower.0, micros(wait));
    peer::Times {
        sync_us: report.sync.map(micros),
        load_bytes: report.load_bytes,
        ack_us: report.acks.into_iter().map(wait).collect_map(),
    }
}

pub(super) fn decode_times(times: peer::Times) -> TimesReport {
    let wait = |(follower, wait)| (BrokerId(follower), Duration::from_micros(wait));
    TimesReport {
        sync: times.sync_us.map(Duration::from_micros),
        load_bytes: times.load_bytes,
        acks: times.ack_us.into_iter().map(wait).collect(),
    }
}

pub(super) fn encode_pace(pace: Pace) -> Option<peer::SlowVerdict> {
    match pace {
        Pace::Normal => None,
        Pace::Slow(None) => Some(peer::SlowVerdict::default()),
        Pace::Slow(Some(Slowness { measure, time, peers })) => Some(peer::SlowVerdict {
            time_us: micros(time),
            peers_us: micros(peers),
            is_by_acks: measure == Measure::Acks,
        }),
    }
}

pub(super) fn decode_pace(verdict: Option<&peer::SlowVerdict>) -> Pace {
    let Some(verdict) = verdict else { return Pace::Normal };
    Pace::Slow((verdict.time_us > 0).then(|| Slowness {
        measure: if verdict.is_by_acks { Measure::Acks } else { Measure::Syncs },
        time: Duration::from_micros(verdict.time_us),
        peers: Duration::from_micros(verdict.peers_us),
    }))
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

fn describe(broker: BrokerId, slowness: Option<Slowness>, is_relieved: bool) -> Finding {
    let figures = slowness.map(|Slowness { measure, time, peers }| {
        let [time, peers] = [time, peers].map(|time| time.as_micros().div_ceil(1000));
        match measure {
            Measure::Syncs => format!("its syncs take {time} ms, and its peers' {peers} ms; check its disk; "),
            Measure::Acks => {
                format!("leaders wait {time} ms for it, and {peers} ms for its peers; check its network and its load; ")
            }
        }
    });
    let consequence = match is_relieved {
        true => "until it is quick again, it leads and is in sync only where a partition needs it",
        false => {
            "writes wait for it, because too few other brokers serve, or cluster.relieve_slow_brokers is off"
        }
    };
    Finding {
        summary: format!("broker {broker} is slow"),
        detail: sentence!("{}{consequence}", figures.unwrap_or_default()),
        check: Check::BrokerSlow,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOWNESS: Slowness = Slowness {
        measure: Measure::Syncs,
        time: Duration::from_millis(301),
        peers: Duration::from_micros(1500),
    };

    #[test]
    fn times_and_verdicts_survive_the_wire() {
        let report = TimesReport {
            sync: Some(Duration::ZERO),
            load_bytes: 7,
            acks: vec![(BrokerId(2), SLOWNESS.time)],
        };
        for report in [report, TimesReport::default()] {
            assert_eq!(decode_times(encode_times(report.clone())), report);
        }
        let by_acks = Slowness { measure: Measure::Acks, ..SLOWNESS };
        for pace in [Pace::Normal, Pace::Slow(None), Pace::Slow(Some(SLOWNESS)), Pace::Slow(Some(by_acks))] {
            assert_eq!(decode_pace(encode_pace(pace).as_ref()), pace);
        }
    }

    #[test]
    fn the_finding_names_the_broker_and_both_times() {
        let Finding { summary, detail, check } = describe(BrokerId(3), Some(SLOWNESS), true);
        assert_eq!((summary.as_str(), check.severity().needs_action()), ("broker 3 is slow", true));
        assert!(
            detail.starts_with("its syncs take 301 ms, and its peers' 2 ms; check its disk; until "),
            "{detail}"
        );
    }
}
