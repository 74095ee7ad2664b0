//! Reports why `quire produce` is stalled, once per cause, and when it resumes.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use quire_client::{Error, ErrorCode, Obstacle, Producer};
use quire_command::connect;
use quire_command::output::counted;

/// Shorter stalls are not reported: a leader election takes less.
const REPORT_DELAY: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Polls the producer's obstacles and passes each new message to `report`.
pub async fn watch(producer: &Producer, report: impl Fn(&str)) -> Infallible {
    let mut reported = ReportedCauses::default();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        reported.update(&producer.obstacles(), Instant::now()).iter().for_each(|text| report(text));
    }
}

/// The key by which errors that delay records are grouped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    Rejected(ErrorCode),
    Unreachable,
    Other,
}

impl Cause {
    fn of(error: &Error) -> Cause {
        match error.code() {
            Some(code) => Cause::Rejected(code),
            None if error.is_unreachable() => Cause::Unreachable,
            None => Cause::Other,
        }
    }
}

#[derive(Debug, Default)]
struct ReportedCauses {
    causes: Vec<Cause>,
}

impl ReportedCauses {
    /// Returns messages for new causes, or one message when the stall ends.
    fn update(&mut self, obstacles: &[Obstacle], now: Instant) -> Vec<String> {
        if obstacles.is_empty() && !self.causes.is_empty() {
            self.causes.clear();
            return vec!["no longer waiting to write".to_owned()];
        }
        let mut texts = Vec::new();
        let lasts = |obstacle: &&Obstacle| now.saturating_duration_since(obstacle.since) >= REPORT_DELAY;
        for obstacle in obstacles.iter().filter(lasts) {
            let cause = Cause::of(&obstacle.error);
            if !self.causes.contains(&cause) {
                self.causes.push(cause);
                let partitions = obstacles.iter().filter(|other| Cause::of(&other.error) == cause).count();
                texts.push(describe_stall(obstacle, partitions as u64));
            }
        }
        texts
    }
}

fn describe_stall(obstacle: &Obstacle, partitions: u64) -> String {
    let Obstacle { topic, partition, error, .. } = obstacle;
    let which = match partitions {
        1 => format!("partition {partition} of \"{topic}\""),
        many => format!("{} of \"{topic}\"", counted(many, "partition")),
    };
    format!("waiting to write to {which}: {error}\n  {}", connect::format_hint(&error.advice()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejection(code: ErrorCode, partition: u32, since: Instant) -> Obstacle {
        let message = "refused".to_owned();
        obstacle(Error::Broker { code, message, suggestion: None }, partition, since)
    }

    #[test]
    fn each_cause_and_recovery_is_reported_once() {
        let since = Instant::now();
        let later = since + REPORT_DELAY;
        let mut reported = ReportedCauses::default();
        let full = [rejection(ErrorCode::DiskFull, 0, since), rejection(ErrorCode::DiskFull, 1, later)];
        assert_eq!(reported.update(&full, since), [""; 0], "it may pass");
        let expected = "waiting to write to 2 partitions of \"t\": refused (DISK_FULL, retriable)\n  \
                        free space on the broker's disk, or lower retention; produce resumes by itself";
        assert_eq!(reported.update(&full, later), [expected]);
        assert_eq!(reported.update(&full, later + REPORT_DELAY), [""; 0], "already reported");
        let lacking = [rejection(ErrorCode::NotEnoughReplicas, 0, since)];
        let text = &reported.update(&lacking, later)[0];
        assert!(text.contains("partition 0 of \"t\"") && text.contains("min.insync.replicas"), "{text}");
        assert_eq!(reported.update(&[], later), ["no longer waiting to write"]);
        assert_eq!(reported.update(&[], later), [""; 0]);
        assert_eq!(reported.update(&full, later).len(), 1, "reported again after recovery");
    }

    #[test]
    fn connection_errors_share_one_cause() {
        let since = Instant::now();
        let (address, why) = ("a:1".to_owned(), "gone".to_owned());
        let lost = Error::ConnectionLost { address: address.clone(), why: why.clone() };
        let obstacles = [obstacle(lost, 0, since), obstacle(Error::Unreachable { address, why }, 1, since)];
        assert_eq!(ReportedCauses::default().update(&obstacles, since + REPORT_DELAY).len(), 1);
    }

    fn obstacle(error: Error, partition: u32, since: Instant) -> Obstacle {
        Obstacle::new("t", quire_client::PartitionIndex(partition), error, since)
    }
}
