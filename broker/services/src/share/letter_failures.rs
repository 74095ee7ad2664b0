//! Reports the groups whose dead letters this broker cannot store. Their failed records wait, and soon stop their partitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quire_node::findings::Finding;
use quire_node::health_checks::Check;
use quire_protocol::advice::Sentence;
use quire_protocol::sentence;

/// A change of leader makes the writes fail for a shorter time.
const REPORT_AFTER: Duration = Duration::from_secs(10);
/// Writers repeat a letter at once, and an attempt takes at most some seconds. After this time without one, no letter waits.
const FORGET_AFTER: Duration = Duration::from_secs(20);
const GROUPS_MAX: usize = 100;

/// The failing writes, by group and by the topic of the failed records.
#[derive(Debug, Default)]
pub struct LetterFailures(BTreeMap<(Arc<str>, Arc<str>), Failing>);

#[derive(Debug)]
struct Failing {
    since: Instant,
    last: Instant,
    cause: Sentence,
}

impl LetterFailures {
    /// Records the outcome of an attempt: `cause` is its error.
    pub(crate) fn on_attempt(&mut self, now: Instant, group: &str, topic: &str, cause: Option<&Sentence>) {
        self.0.retain(|_, failing| now < failing.last + FORGET_AFTER);

        let key = (group.into(), topic.into());
        let since = self.0.remove(&key).map_or(now, |failing| failing.since);
        if let Some(cause) = cause
            && self.0.len() < GROUPS_MAX
        {
            self.0.insert(key, Failing { since, last: now, cause: cause.clone() });
        }
    }

    /// Names the groups that are visible, each with the topic of its failed records.
    pub fn findings(&self, now: Instant, is_visible: impl Fn(&str, Option<&str>) -> bool) -> Vec<Finding> {
        let lasting = self.0.iter().filter(|((group, topic), failing)| {
            failing.last >= failing.since + REPORT_AFTER
                && now < failing.last + FORGET_AFTER
                && is_visible(topic, Some(group))
        });
        let findings = lasting.map(|((group, topic), failing)| Finding {
            summary: format!("the dead letters of group {group:?} cannot be stored"),
            detail: sentence!(
                "its failed records of {topic} wait, and hold back later ones: {}",
                failing.cause
            ),
            check: Check::DeadLettersFailing,
        });
        findings.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_reported_while_they_last() {
        let (start, mut failures, cause) =
            (Instant::now(), LetterFailures::default(), Sentence::from("the disk is full"));
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut count_after = |seconds, cause| {
            failures.on_attempt(at(seconds), "g", "t", cause);
            assert!(failures.findings(at(seconds), |_, _| false).is_empty());
            assert!(failures.findings(at(seconds) + FORGET_AFTER, |_, _| true).is_empty(), "no letter waits");
            failures.findings(at(seconds), |_, _| true).len()
        };

        let failed = Some(&cause);
        let attempts =
            [(0, failed), (9, failed), (10, failed), (11, None), (12, failed), (60, failed), (70, failed)];
        assert_eq!(attempts.map(|(seconds, cause)| count_after(seconds, cause)), [0, 0, 1, 0, 0, 0, 1]);
    }
}
