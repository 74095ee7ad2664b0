//! Makes the restore point that a source serves to its standby.

use std::collections::BTreeSet;

use quire_protocol::cut::{CutNotes, Participants, SourcePoint, TransactionLinks};
use quire_protocol::{CollectBTree, Timestamp, TopicId};

use super::topic_sets::topics_of;
use super::{Leaderships, PointError, PointPlan, leaderships};
use crate::controller::Image;

/// Plans a point of these topics. One with a leaderless partition is left out, so that it holds back no other.
///
/// # Errors
/// If a coordinator's partition has no leader.
pub fn plan_for_standby(image: &Image, topics: BTreeSet<TopicId>) -> Result<PointPlan, PointError> {
    let mut all = Leaderships::new();
    for topic in topics.iter().filter_map(|id| image.topic(*id)) {
        for (broker, led) in leaderships(image, [&**topic].into_iter()).unwrap_or_default() {
            all.entry(broker).or_default().extend(led);
        }
    }
    PointPlan::new(image, topics, all)
}

/// Joins the brokers' notes of a point that began at `time`. `image` must have every change from before the release.
///
/// # Errors
/// If a coordinator's notes do not count.
pub fn point_for_standby(
    plan: &PointPlan,
    image: &Image,
    time: Timestamp,
    notes: Vec<CutNotes>,
) -> Result<SourcePoint, PointError> {
    let mut notes = plan.join_notes(image, time, notes)?;
    let check = plan.topic_check(image, &notes);
    let missing = plan
        .topics
        .iter()
        .filter_map(|id| {
            let why = match image.topic(*id) {
                Some(topic) => check(topic).err()?.to_string(),
                None => "the topic was deleted".to_owned(),
            };
            Some((*id, why))
        })
        .collect_map();
    // The standby may not see every group, and still needs the links through them.
    let committed = notes.links.iter().flat_map(|report| &report.committed);
    let committed =
        committed.map(|it| Participants { topics: topics_of(it, &notes.cut), groups: it.groups.clone() });
    notes.links = vec![TransactionLinks {
        committed: Vec::from_iter(committed.collect_set()),
        unsettled: Participants::default(),
        complete_after: notes.links.iter().map(|report| report.complete_after).max().unwrap_or_default(),
    }];
    notes.cut.retain(|id, _| !missing.contains_key(&id.topic));
    Ok(SourcePoint { notes, missing, mirrors: BTreeSet::new() })
}

/// Returns one standby's part of a point. Its links keep the other existing topics, because the standby may be about to mirror those.
pub fn select_requested(point: &SourcePoint, topics: &BTreeSet<TopicId>, image: &Image) -> SourcePoint {
    let mut selected = point.select(|id| topics.contains(&id).then_some(id));
    selected.notes.links.clone_from(&point.notes.links);
    for report in &mut selected.notes.links {
        report.committed.retain_mut(|link| {
            link.topics.retain(|id| topics.contains(id) || image.topic(*id).is_some());
            !link.topics.is_disjoint(topics)
        });
    }
    selected
}
