//! Checks changes of the archive's topic settings.

use quire_protocol::topic_config::archive::{COPY_DISABLE, DELETE_ON_DISABLE, ENABLE, is_on, number};

use crate::controller::image::archive::ArchiveChange;
use crate::controller::image::{Image, Topic};
use crate::controller::partitions::leadership;
use crate::controller::refusal::Result;
use crate::controller::{Record, Refusal};

/// Refuses a local limit that would have no effect. One that came from the cluster's defaults is not the user's mistake.
pub(in crate::controller) fn check_settings(image: &Image, topic: &Topic) -> Result<()> {
    let Some(policy) = image.archive_policy(topic) else { return Ok(()) };
    for (name, total) in topic.retention_limits() {
        let Some(local) = number(&topic.notes.inert, name) else { continue };
        let why = match total {
            _ if Some(local) == total || topic.notes.inherited.contains(name) => continue,
            _ if policy.is_whole_on_disk => {
                "with compaction or a key index, every record stays on disk".to_owned()
            }
            _ if !policy.is_copying => format!("with {COPY_DISABLE}=true, new records stay on disk"),
            Some(total) if local > total => {
                format!("that is more than {}={total}", name.trim_start_matches("local."))
            }
            _ => continue,
        };
        return Err(refusal(topic, format!("cannot have {name}={local}: {why}. Set {name}=-2")));
    }
    Ok(())
}

/// Checks a change of settings, and returns the records that follow it.
pub(in crate::controller) fn alter(
    image: &Image,
    before: &Topic,
    after: &Topic,
    is_archive_on_disk: bool,
) -> Result<Vec<Record>> {
    // Settings from before the archive was enabled must not block other changes.
    let checked = check_settings(image, after);
    if checked != check_settings(image, before) {
        checked?;
    }
    let has_records = || {
        before
            .partition_ids()
            .any(|id| image.must_adopt(id) || image.archive_head(id).is_some_and(|it| !it.is_empty()))
    };
    // After a recovery, the bucket may have records that neither the head nor the disks have.
    let is_on_disk = is_archive_on_disk
        && !before.partition_ids().any(|id| image.must_adopt(id) || image.may_have_left_disks(id));
    let why = match (image.archive_policy(before), image.archive_policy(after)) {
        (Some(_), None) if is_on(&after.notes.inert, DELETE_ON_DISABLE) || !has_records() => {
            // Generations start again with the next archive, so new leader epochs fence the uploads that are under way.
            let fence = leadership::raise_leader_epochs(after, after.partitions.iter().map(|it| it.index));
            return Ok([Record::Archive(ArchiveChange::Dropped(after.id))].into_iter().chain(fence).collect());
        }
        (Some(_), None) => format!(
            "has records in the archive. To keep them and stop uploads, set {COPY_DISABLE}=true. To delete them, set \
             {DELETE_ON_DISABLE}=true with {ENABLE}=false"
        ),
        (None, Some(_)) if image.awaits_archive_removal(after.id) => {
            "cannot be archived until its earlier archive is removed from the bucket: try again in a few minutes".to_owned()
        }
        (Some(old), Some(new)) if new.is_whole_on_disk && !old.is_whole_on_disk && !is_on_disk && has_records() => {
            "may have records that are only in the archive, and compaction and the key index need every record on disk: \
             copy it to a new topic with that setting"
                .to_owned()
        }
        _ => return Ok(Vec::new()),
    };
    Err(refusal(after, why))
}

fn refusal(topic: &Topic, why: String) -> Refusal {
    Refusal::ArchiveSettings { topic: topic.name.clone(), why }
}
