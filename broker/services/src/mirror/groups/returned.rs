//! After a return, removes the offsets of the groups that the source has deleted since the failover.
//!
//! A restore point cannot show that: it also lacks the groups that the source hides. So this loop asks the source's coordinators.

use quire_engine::group::Groups;
use quire_node::mirror_source::Source;
use quire_protocol::{CollectBTree, Offset};
use tokio::time::sleep;

use super::changes::{OffsetsByGroup, changed_offsets};
use super::snapshot::Purpose;
use super::{GroupCopier, ROUND_INTERVAL, has_point};

impl GroupCopier {
    /// The ordinary rounds do the same for topics without a restore point, and report a source that does not respond.
    pub(super) async fn remove_deleted_groups(&self, source: &Source) {
        loop {
            sleep(ROUND_INTERVAL).await;
            let mut topics = self.copying_topics(source);
            topics.retain(|topic| {
                has_point(topic) && topic.mirror.as_ref().is_some_and(|mirror| mirror.has_returned)
            });
            if topics.is_empty() {
                continue;
            }

            let old = self.coordinators.inspect_all(Groups::offsets_before_return).await.collect_map();
            let used = old.values().flat_map(|offsets| offsets.keys()).map(|id| id.topic).collect_set();
            topics.retain(|topic| used.contains(&topic.id));
            if topics.is_empty() {
                continue;
            }

            // The source's offsets may be ahead of the restore point, so only the removals are sent.
            let Ok(mut snapshot) = self.read(source, topics, Purpose::Follow).await else { continue };
            for (group, offsets) in &mut snapshot.groups {
                offsets.retain(|id, offset| {
                    offset.is_none() && old.get(group).is_some_and(|old| old.contains_key(id))
                });
            }
            let requests = changed_offsets(&snapshot.groups, &OffsetsByGroup::new(), |_| Some(Offset::MAX));
            self.send(requests, &mut snapshot).await;
        }
    }
}
