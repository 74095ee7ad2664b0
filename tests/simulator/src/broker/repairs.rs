//! A broker's part in the repair of holes.

use std::ops::Range;
use std::sync::Arc;

use quire_engine::controller::Image;
use quire_engine::controller::image::Partition;
use quire_protocol::{Offset, TopicId, TopicPartition};
use quire_shard::{Assignment, Event, RepairFrames, Store};

use super::{Effect, RunningBroker, TOPICS_DIR};

impl RunningBroker {
    /// Returns a replica's assignment. Without repairs, a damaged replica refetches its log, as after a repair that failed.
    pub(super) fn assignment(&self, image: &Image, topic: TopicId, partition: &Partition) -> Assignment {
        let assignment = Assignment::of(image, partition, self.id, self.registration);
        let assignment = assignment.in_topic(
            image,
            image.replicated_topic(topic).expect("it has this partition"),
            partition.index,
        );
        Assignment { repairs_holes: assignment.repairs_holes && self.repairs_holes, ..assignment }
    }

    /// Serves another replica's request for frames; `None` if that fails.
    pub fn read_for_repair(
        &mut self,
        partition: TopicPartition,
        offsets: Range<Offset>,
        effects: &mut Vec<Effect>,
    ) -> Option<RepairFrames> {
        let store = Store { disk: Arc::new(self.disk.clone()), dir: TOPICS_DIR.into() };
        let (frames, damage) = self.held.get(&partition)?.shared.read_for_repair(&store, offsets).ok()?;
        if let Some(error) = damage {
            self.events.push(Event::ReadFailed { partition, error });
            effects.push(Effect::Round);
        }
        Some(frames)
    }
}
