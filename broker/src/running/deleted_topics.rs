//! Removes soft-deleted topics: the controller when their time is over, and any broker when its disk is nearly full.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::brokers::usage::DiskSpace;
use quire_engine::controller::image::Topic;
use quire_engine::controller::topics::soft_deletion::DeletionRequest;
use quire_engine::controller::{Image, Request};
use quire_handlers::context::Context;
use quire_handlers::{describe, resources};
use quire_host::clock::Clock;
use quire_protocol::{Timestamp, TopicId};

const INTERVAL: Duration = Duration::from_secs(1);
/// Soft-deleted topics leave a tenth of the disk free, or this much of a large one. `quire bench` leaves as much.
const FREE_BYTES_WANTED_MAX: u64 = 10 << 30;

/// Runs until the broker stops.
pub(super) async fn run(context: Arc<Context>) {
    let mut stopping = context.stopping.clone();
    loop {
        tokio::select! {
            () = remove_due_topics(&context) => {}
            () = stopping.wait_for_stop() => return,
        }
    }
}

async fn remove_due_topics(context: &Context) {
    tokio::time::sleep(INTERVAL).await;
    let image = context.image();
    if image.soft_deleted_topics().len() == 0 {
        return;
    }
    let now = context.clock.now();
    let mut due = Vec::new();
    if context.cluster.is_controller() && now.is_trusted {
        due.extend(expired(&image, now.timestamp));
    }
    // The files of an earlier removal may be about to free enough space.
    let is_removing =
        image.deleted_topics().any(|topic| topic.unconfirmed.contains(&context.identity.broker));
    if !is_removing && let Some(disk) = resources::disk_space(context).await {
        let local_bytes =
            |topic: &Topic| topic.partition_ids().filter_map(|id| describe::replica_size(context, id)).sum();
        let sizes = || image.soft_deleted_by_worth().into_iter().map(|topic| (topic, local_bytes(topic)));
        for topic in choose_for_space(disk, sizes) {
            tracing::warn!(topic = %topic.name, "the disk is nearly full, so a deleted topic is removed early");
            due.push(topic.id);
        }
    }
    if !due.is_empty() {
        // After a failure, the topics are still due in the next round.
        let _ = context.metadata.propose(Request::Deletion(DeletionRequest::Expire(due))).await;
    }
}

fn expired(image: &Image, now: Timestamp) -> impl Iterator<Item = TopicId> {
    let is_over = move |topic: &&Arc<Topic>| topic.soft_deletion.is_some_and(|it| it.expires_at <= now);
    image.soft_deleted_topics().filter(is_over).map(|topic| topic.id)
}

/// Returns the first topics that free the missing space. `sizes` gives their sizes on this disk, and is called only if space is missing.
fn choose_for_space<T, I>(disk: DiskSpace, sizes: impl FnOnce() -> I) -> Vec<T>
where
    I: Iterator<Item = (T, u64)>,
{
    let missing = (disk.size_bytes / 10).min(FREE_BYTES_WANTED_MAX).saturating_sub(disk.free_bytes);
    if missing == 0 {
        return Vec::new();
    }
    let mut chosen = Vec::from_iter(sizes());
    let mut freed: u64 = chosen.iter().map(|(_, bytes)| bytes).sum();

    // From the most valuable topic on, each one stays if the others free enough.
    chosen.reverse();
    chosen.retain(|(_, bytes)| {
        let stays = *bytes == 0 || freed - bytes >= missing;
        if stays {
            freed -= bytes;
        }
        !stays
    });
    chosen.into_iter().rev().map(|(topic, _)| topic).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_topic_stays_if_a_large_one_must_go_anyway() {
        let sizes = [("settings", 1), ("logs", 500)];
        assert_eq!(
            choose_for_space(DiskSpace { size_bytes: 1000, free_bytes: 50 }, || sizes.into_iter()),
            ["logs"]
        );
    }

    #[test]
    fn the_oldest_topics_on_this_disk_go_until_a_tenth_is_free() {
        let chosen = |size_bytes, free_bytes| {
            let sizes = [("elsewhere", 0), ("oldest", 30), ("older", 30), ("new", 30)];
            choose_for_space(DiskSpace { size_bytes, free_bytes }, || sizes.into_iter())
        };
        assert_eq!(chosen(1000, 100), [""; 0]);
        assert_eq!(chosen(1000, 70), ["oldest"]);
        assert_eq!(chosen(1000, 69), ["oldest", "older"]);
        assert_eq!(chosen(1 << 40, FREE_BYTES_WANTED_MAX), [""; 0]);
    }
}
