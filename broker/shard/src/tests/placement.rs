//! Which rounds may run on a thread of the network.

use super::*;
use crate::event_loop::placement::Placement;

/// Returns a placement that has just seen a sync succeed.
fn after_sync(rig: &mut Rig) -> Placement {
    rig.produce(&Stream::new(Acks::All), "synced");
    let (id, task) = rig.tasks.pop_front().expect("the append needs a sync");
    let done = [Event::Done(id, task.run())];
    let mut placement = Placement::default();
    placement.on_events(rig.now.time, &done);
    assert!(placement.is_light(rig.now.time, &done));
    placement
}

#[test]
fn only_small_appends_soon_after_a_sync_are_light() {
    let mut rig = Rig::with_first_record(TopicConfig::default());
    let placement = after_sync(&mut rig);
    let now = rig.now.time;
    let produce = |bytes| rig.produce_event(&Stream::new(Acks::All), &"x".repeat(bytes));

    assert!(placement.is_light(now, &[produce(100), produce(100)]));
    assert!(!Placement::default().is_light(now, &[produce(100)]));
    assert!(!placement.is_light(now + Duration::from_millis(50), &[produce(100)]));
    assert!(!placement.is_light(now, &[produce(70_000), produce(70_000)]));
    assert!(!placement.is_light(now, &[produce(100), configure(TopicConfig::default())]));
}

#[test]
fn a_slow_light_round_moves_the_next_rounds_to_the_shards_thread() {
    for (millis, is_light) in [(20, true), (21, false)] {
        let mut rig = Rig::with_first_record(TopicConfig::default());
        let mut placement = after_sync(&mut rig);
        let ended = rig.now.time + Duration::from_millis(millis);
        placement.on_light_round(rig.now.time, ended);
        assert_eq!(
            placement.is_light(ended, &[rig.produce_event(&Stream::new(Acks::All), "next")]),
            is_light
        );
    }
}
