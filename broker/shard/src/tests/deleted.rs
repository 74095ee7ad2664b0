//! The retention of a topic that is deleted and undeleted.

use quire_engine::controller::image::undeletion::Undeletion;
use quire_protocol::topic_config::CleanupPolicy;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

fn run_for_minutes(rig: &mut Rig, assignment: &Assignment, minutes: u32) -> Vec<u64> {
    let assignment = Arc::new(assignment.clone());
    rig.apply_and_run(Event::Configure { partition: PARTITION, assignment, config: rig.shared.config() });
    (0..minutes).for_each(|_| rig.advance_and_run(MINUTE));
    rig.read_offsets()
}

#[test]
fn the_time_of_a_deletion_does_not_count_against_retention() {
    let mut rig =
        Rig::with_first_record(TopicConfig { retention: Some(10 * MINUTE), ..TopicConfig::default() });
    let live = Assignment::alone(BrokerId(0), LeaderEpoch(1));
    assert_eq!(run_for_minutes(&mut rig, &Assignment { is_deleted: true, ..live.clone() }, 60), [0]);

    let undeletion =
        Undeletion { at: rig.now.timestamp, retention_delay: 60 * MINUTE, ..Undeletion::default() };
    let undeleted = Assignment { undeletion: Some(Arc::new(undeletion)), ..live };
    assert_eq!(run_for_minutes(&mut rig, &undeleted, 9), [0]);
    assert_eq!(run_for_minutes(&mut rig, &undeleted, 30), [0; 0]);
}

#[test]
fn tombstones_outlast_a_deletion() {
    let mut rig = Rig::with_first_record(TopicConfig {
        cleanup: CleanupPolicy::Compact,
        delete_retention: 10 * MINUTE,
        segment_bytes: 64 * 1024,
        ..TopicConfig::default()
    });
    let stream = Stream::new(Acks::All);
    let Event::Produce(_, mut request) = rig.produce_event(&stream, "v") else { unreachable!() };
    let mut builder = BatchBuilder::new(Compression::None);
    builder.push(&Record { key: Some("gone".into()), ..Record::default() }, Timestamp(1)).expect("it fits");
    request.batch = builder.finish().expect("nothing to compress")[..].into();
    request.header = BatchHeader::check(&request.batch).expect("just built");
    rig.apply_and_run(Event::Produce(PARTITION, request));
    rig.fill_log();

    let live = Assignment::alone(BrokerId(0), LeaderEpoch(1));
    assert!(!run_for_minutes(&mut rig, &live, 3).contains(&2), "compaction has passed the tombstone");
    run_for_minutes(&mut rig, &Assignment { is_deleted: true, ..live.clone() }, 60);
    let undeletion = Some(Arc::new(Undeletion { at: rig.now.timestamp, ..Undeletion::default() }));
    let undeleted = Assignment { undeletion, ..live };
    assert!(run_for_minutes(&mut rig, &undeleted, 9).contains(&1));
    assert!(!run_for_minutes(&mut rig, &undeleted, 5).contains(&1));
}
