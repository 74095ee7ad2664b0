//! The size of a snapshot, and of a fencing decision, with ten thousand partitions; and the indexes for many topics.

use quire_engine::controller::{Image, Request};
use quire_protocol::{BrokerId, limits};

use crate::fixtures::{TestController, create_request};

const PARTITION_COUNT: u32 = 10_000;
/// The allowed snapshot size per partition of three replicas (bytes).
const SNAPSHOT_BYTES_PER_PARTITION: usize = 32;

/// Three brokers that all hold every partition.
fn large_cluster() -> TestController {
    let mut controller = TestController::new(7);
    (1..=3).for_each(|broker| controller.add_broker(BrokerId(broker), ""));
    controller.commit(create_request("t", PARTITION_COUNT, Some(3)));
    controller
}

fn count_led_by(image: &Image, broker: BrokerId) -> usize {
    image.topics().flat_map(|topic| &topic.partitions).filter(|p| p.leader == Some(broker)).count()
}

#[test]
fn snapshot_is_small_and_round_trips() {
    let controller = large_cluster();
    let bytes = controller.image().encode_snapshot();
    let most = SNAPSHOT_BYTES_PER_PARTITION * PARTITION_COUNT as usize;
    assert!(bytes.len() <= most, "{} bytes, at most {most}", bytes.len());
    let decoded = Image::decode_snapshot(&bytes).expect("it was just encoded");
    assert_eq!(decoded, **controller.image());
}

#[test]
fn fencing_a_broker_moves_all_it_leads_in_one_decision_that_fits_a_message() {
    let mut controller = large_cluster();
    let led = count_led_by(controller.image(), BrokerId(2));
    assert!(led.abs_diff(PARTITION_COUNT as usize / 3) <= 1, "each leads a third, not {led}");
    let fence = Request::FenceBroker { broker: BrokerId(2), epoch: 1 };
    let records = controller.commit(fence).records;
    assert_eq!(count_led_by(controller.image(), BrokerId(2)), 0);
    assert!(controller.image().topics().flat_map(|t| &t.partitions).all(|p| p.leader.is_some()));
    let bytes: usize = records.iter().map(|record| record.encode().len()).sum();
    assert!(bytes <= limits::RAFT_APPEND_BYTES, "{bytes} bytes");
}

#[test]
fn totals_and_indexes_follow_the_topics() {
    let mut controller = TestController::new(7);
    (1..=3).for_each(|broker| controller.add_broker(BrokerId(broker), ""));
    for (request, changed) in [
        (create_request("a", 70, Some(2)), 1),
        (create_request("b", 3, Some(1)), 1),
        (Request::FenceBroker { broker: BrokerId(2), epoch: 1 }, 2),
        (Request::UnfenceBroker { broker: BrokerId(2), epoch: 1 }, 1),
        (Request::DeleteTopic { name: "a".into() }, 1),
    ] {
        let before = controller.image().clone();
        controller.commit(request);
        let image = controller.image();
        assert_eq!(image.topic_changes(&before).count(), changed);
        for broker in (1..=3).map(BrokerId) {
            let (totals, all) =
                (image.broker_totals(broker), || image.topics().flat_map(|topic| &topic.partitions));
            assert_eq!(totals.led as usize, count_led_by(image, broker));
            assert_eq!(totals.preferred as usize, all().filter(|it| it.replicas[0] == broker).count());
            assert_eq!(totals.replicas as usize, all().filter(|it| it.replicas.contains(&broker)).count());
        }
        let displaced = image
            .topics()
            .filter(|topic| topic.partitions.iter().any(|it| it.leader != Some(it.replicas[0])));
        assert!(image.topics_with_displaced_leaders().eq(displaced));
        assert_eq!(Image::decode_snapshot(&image.encode_snapshot()).as_ref(), Ok(&**image));
    }
}

#[test]
fn mistyped_name_is_compared_with_its_neighbours_among_many_topics() {
    let mut controller = TestController::new(7);
    controller.add_broker(BrokerId(1), "");
    controller.commit(create_request("orders", 1, None));
    assert_eq!(controller.image().closest_topic_name("rders").as_deref(), Some("orders"));
    for number in 0..300 {
        controller.commit(create_request(&format!("tenant-{number}-events"), 1, None));
    }
    for (name, expected) in
        [("odrers", Some("orders")), ("tenant-271-evnets", Some("tenant-271-events")), ("rders", None)]
    {
        assert_eq!(controller.image().closest_topic_name(name).as_deref(), expected);
    }
}
