//! Recognizes the groups that a mirror has copied. Starting their consumers here would stop the copying of their offsets.

use quire_client::mirror::{MirroredTopic, TopicSelection};
use quire_client::{Admin, GroupState};
use quire_protocol::CollectBTree;

use super::explain::Snapshot;
use crate::mirror::find_read_only;

/// Sets [`Snapshot::is_mirrored`], given the read-only mirrors.
pub fn mark_all(snapshots: &mut [Snapshot], mirrors: &[MirroredTopic]) {
    let names = mirrors.iter().map(|topic| &topic.name).collect_set();
    for snapshot in snapshots
        .iter_mut()
        .filter(|it| it.group.summary.state == GroupState::Empty && !it.progress.is_empty())
    {
        snapshot.is_mirrored = snapshot.progress.iter().all(|it| names.contains(&it.topic));
    }
}

/// Like [`mark_all`], but asks for the mirrors among the group's topics.
pub async fn mark(admin: &Admin, snapshot: &mut Snapshot) {
    if snapshot.group.summary.state == GroupState::Empty {
        let topics = snapshot.progress.iter().map(|it| it.topic.clone()).collect_set();
        let mirrors = find_read_only(admin, &TopicSelection::Named(Vec::from_iter(topics))).await;
        mark_all(std::slice::from_mut(snapshot), &mirrors);
    }
}
