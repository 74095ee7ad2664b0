//! Detects a leader change by polling metadata, because a killed or isolated leader sends no error.

use std::sync::Arc;
use std::time::Duration;

use quire_protocol::PartitionIndex;
use quire_protocol::backoff::ExponentialBackoff;

use crate::client::Client;
use crate::metadata::TopicMetadata;

const BACKOFF: ExponentialBackoff = ExponentialBackoff { first: CHECK_INTERVAL, longest: CHECK_INTERVAL_MAX };

/// After this long without a response, other brokers are asked for the leader.
pub(crate) const FIRST_CHECK_DELAY: Duration = Duration::from_millis(500);
/// The interval of further checks, short so that a new leader is found soon after its election.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Checks at that interval. An election takes no longer, so after them the pauses double.
const FAST_CHECKS_MAX: u32 = 50;
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Returns once the partition has another leader. It runs beside a request that was just sent.
pub(crate) async fn watch_leader_change(
    client: Client,
    known: Arc<TopicMetadata>,
    partition: PartitionIndex,
) {
    tokio::time::sleep(FIRST_CHECK_DELAY).await;
    // Boxed, because the future is large and few requests take this long.
    Box::pin(poll_for_leader_change(client, known, partition)).await;
}

/// As [`watch_leader_change`], for a response that is overdue already.
pub(crate) async fn poll_for_leader_change(
    client: Client,
    mut known: Arc<TopicMetadata>,
    partition: PartitionIndex,
) {
    let led = known.leadership(partition);
    for checks in 1.. {
        // If no broker responds, there is no other leader to switch to.
        if let Ok(now) = client.metadata().refresh_from_others(&known, led).await {
            if now.id != known.id || now.leadership(partition) != led {
                return;
            }
            known = now;
        }
        tokio::time::sleep(delay_before_check(checks)).await;
    }
}

/// Returns once the leader of these partitions leads none of them. While it leads some, it can respond.
pub(crate) async fn wait_until_all_moved(
    client: Client,
    mut known: Arc<TopicMetadata>,
    partitions: &[PartitionIndex],
) {
    let asked = Arc::clone(&known);
    let Some(led) = partitions.first().map(|first| asked.leadership(*first)) else { return };
    for checks in 0.. {
        tokio::time::sleep(delay_before_check(checks)).await;
        let Ok(now) = client.metadata().refresh_from_others(&known, led).await else { continue };
        if have_all_leaders_moved(&asked, &now, partitions) {
            return;
        }
        known = now;
    }
}

fn have_all_leaders_moved(asked: &TopicMetadata, now: &TopicMetadata, partitions: &[PartitionIndex]) -> bool {
    let has_moved = |partition: &PartitionIndex| asked.leadership(*partition) != now.leadership(*partition);
    asked.id != now.id || partitions.iter().all(has_moved)
}

fn delay_before_check(checks: u32) -> Duration {
    match checks {
        0 => FIRST_CHECK_DELAY,
        1..FAST_CHECKS_MAX => CHECK_INTERVAL,
        _ => BACKOFF.nth(checks - FAST_CHECKS_MAX + 1),
    }
}

#[cfg(test)]
mod tests {
    use quire_protocol::BrokerId;

    use super::*;
    use crate::metadata::tests::led_by;

    #[test]
    fn request_waits_until_all_leaders_have_moved() {
        let partitions = [PartitionIndex(0), PartitionIndex(1)];
        let one = Some(BrokerId(1));
        let two = Some(BrokerId(2));
        let asked = led_by(7, &[one, one]);
        for (now, has_moved) in [
            (led_by(7, &[one, one]), false),
            (led_by(7, &[two, one]), false),
            (led_by(7, &[one, None]), false),
            (led_by(7, &[two, None]), true),
            (led_by(8, &[one, one]), true),
        ] {
            assert_eq!(have_all_leaders_moved(&asked, &now, &partitions), has_moved, "{now:?}");
        }
    }

    #[test]
    fn leader_checks_start_fast_and_back_off() {
        let begun = |checks: u32| (0..=checks).map(delay_before_check).sum::<Duration>();
        assert_eq!(delay_before_check(0), FIRST_CHECK_DELAY);
        assert!(begun(40) <= Duration::from_secs(5));
        assert_eq!(delay_before_check(60), CHECK_INTERVAL_MAX);
        let looks_in_a_minute = (0..).take_while(|checks| begun(*checks) < Duration::from_secs(60)).count();
        assert!(looks_in_a_minute < 120, "{looks_in_a_minute}");
    }
}
