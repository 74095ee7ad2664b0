//! Keeps a leader that may have been replaced from reporting its log as the latest.
//!
//! Such a leader commits nothing, and its committed records stay valid. But its last record of a key and its end offset may be outdated.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::image::Partition;
use quire_protocol::TopicPartition;
use quire_shard::error::{RequestError, Result};
use quire_shard::{PartitionHandle, not_leader_error};
use tokio::time::{Instant, sleep};

use super::caller::Caller;

/// How long a request waits for the lease. It exceeds the time in which a broker gives up on the controller, and is below the
/// request timeout of clients, so that they get a response.
const LEASE_WAIT_MAX: Duration = Duration::from_secs(12);
/// A broker that is cut off delays its response, because native clients ask other brokers for the leader after 0.5 s.
const CUT_OFF_DELAY: Duration = Duration::from_millis(1500);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Holds a native request that arrived at `since`, while the partition may have another leader. The broker responds as soon as
/// its lease is renewed. During the wait, clients can move to another leader.
pub(super) async fn wait_for_lease(caller: &Caller, id: TopicPartition, since: Instant) {
    let context = &caller.context;
    let must_wait = || {
        let leads_followers = caller
            .image()
            .partition(id)
            .is_some_and(|it| it.replicas.len() > 1 && it.leader == Some(context.identity.broker));
        leads_followers
            && match context.cluster.expects_newer_metadata() {
                true => since.elapsed() < LEASE_WAIT_MAX,
                false => is_cut_off(caller, id) && since.elapsed() < CUT_OFF_DELAY,
            }
    };
    while must_wait() && !context.stopping.is_requested() {
        sleep(POLL_INTERVAL).await;
    }
}

/// For reads of a key, before [`check_confirmed`]. A planned change of leader does not wait for the old leader's lease to end.
pub(super) async fn wait_for_planned_changes(caller: &Caller, partition: &PartitionHandle) -> Result<()> {
    check_confirmed(caller, partition)?;
    if caller.image().partition(partition.id()).is_some_and(|known| known.replicas.len() > 1) {
        caller.context.cluster.catch_up().await?;
    }
    Ok(())
}

/// For trims. Fails on a broker that may be cut off from a successor, which would keep the records.
pub(super) fn check_not_cut_off(caller: &Caller, partition: &PartitionHandle) -> Result<()> {
    check(caller, partition, !is_cut_off(caller, partition.id()))
}

/// For reads of a key and conditional appends. Fails with a retriable error if another broker may lead the partition.
pub(super) fn check_confirmed(caller: &Caller, partition: &PartitionHandle) -> Result<()> {
    check(caller, partition, caller.context.cluster.has_current_metadata())
}

/// For end offsets. Like [`check_confirmed`], but passes on a broker that has lost the controller, because consumers need the end offset to
/// read the records of a cluster's last broker. Clients leave such a broker if they reach another.
pub(super) fn check_confirmed_or_alone(caller: &Caller, partition: &PartitionHandle) -> Result<()> {
    check(caller, partition, !caller.context.cluster.expects_newer_metadata())
}

pub(super) fn is_cut_off(caller: &Caller, id: TopicPartition) -> bool {
    let Some(isolation) = caller.context.cluster.isolation() else { return false };
    let image = caller.image();
    let known = image.topic(id.topic).zip(image.partition(id));
    known.is_some_and(|(topic, partition)| isolation.leader_may_have_moved(topic, partition))
}

/// The caller judges the metadata before this reads the image, so the image is at least as new as that judgement.
fn check(caller: &Caller, partition: &PartitionHandle, is_current: bool) -> Result<()> {
    let image = caller.image();
    let may_have_moved = |known: &&Arc<Partition>| {
        known.replicas.len() > 1 || !known.replicas.contains(&caller.context.identity.broker)
    };
    // A partition of a deleted topic has no other leader.
    let Some(known) = image.partition(partition.id()).filter(may_have_moved) else {
        return Ok(());
    };
    if !is_current {
        return Err(RequestError::unavailable(
            "the broker has no current metadata from the controller, so the partition may have another leader",
        ));
    }
    // The shard applies an image some time after it is published.
    if known.leader != Some(caller.context.identity.broker) {
        return Err(not_leader_error(known.leader));
    }
    if known.leader_epoch > partition.leader_epoch() {
        return Err(RequestError::unavailable("the leader has not started its new leader epoch yet"));
    }
    Ok(())
}
