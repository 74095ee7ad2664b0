//! Finds out whether archived records have left the disks.

use quire_engine::controller::Image;
use quire_engine::controller::image::Topic;
use quire_shard::error::RequestError;

use super::Archive;
use super::status::PARTITIONS_AT_ONCE;

impl Archive {
    /// Returns whether every archived record of the topic is also on disk. Only the leaders are asked, because a follower deletes
    /// nothing that its leader still has.
    pub async fn is_on_disk(&self, image: &Image, topic: &Topic) -> Result<bool, RequestError> {
        let archived =
            topic.partition_ids().filter(|id| image.archive_head(*id).is_some_and(|head| !head.is_empty()));
        let archived = Vec::from_iter(archived);
        for partitions in archived.chunks(PARTITIONS_AT_ONCE) {
            let reports = self.collect_reports(image, partitions).await;
            for id in partitions {
                let Some(local_start) = reports.partitions.get(id).and_then(|progress| progress.local_start)
                else {
                    return Err(RequestError::unavailable(&format!(
                        "compaction and the key index need every record on disk, and no leader has reported that for partition {}",
                        id.partition
                    )));
                };
                if image.archive_head(*id).is_some_and(|head| head.start.0 < local_start) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}
