//! The figures and sentences about mirrors.

use quire_client::mirror::MirrorHalt;
use quire_client::{Offset, PartitionIndex};

use super::*;

/// Each partition of the source has the offsets 100 to 200, and one is copied each second.
fn orders(copied_to: &[u64]) -> MirroredTopic {
    let mut topic = MirroredTopic::default();
    (topic.name, topic.source) = ("orders".into(), "kafka".into());
    for (index, copied_to) in (0..).zip(copied_to) {
        let (mut it, left) = (MirroredPartition::default(), Duration::from_secs(200 - copied_to));
        (it.partition, it.copied_to) = (PartitionIndex(index), Some(Offset(*copied_to)));
        (it.source_start, it.source_end) = (Some(Offset(100)), Some(Offset(200)));
        (it.lag, it.time_left, it.is_caught_up) =
            (Some(left), Some(left).filter(|it| !it.is_zero()), left.is_zero());
        topic.partitions.push(it);
    }
    topic
}

#[test]
fn a_summary_has_no_figure_that_a_partition_lacks() {
    assert_eq!(CopySummary::of([&orders(&[200])]).text(), "caught up");
    let mut topic = orders(&[200, 150, 190]);
    assert_eq!(CopySummary::of([&topic]).text(), "copying, 80 %, about 50 s left; lag 60 records, 50 s");
    topic.partitions.push(MirroredPartition::default());
    assert_eq!(CopySummary::of([&topic]).text(), "copying; lag unknown");
}

#[test]
fn halts_come_first_and_equal_errors_share_a_line() {
    let (mut topic, mut halt) = (orders(&[200; 500]), MirrorHalt::default());
    topic.partitions.iter_mut().for_each(|it| it.error = Some("no response".into()));
    halt.message = "trimmed".into();
    topic.partitions[7].halt = Some(halt);
    assert_eq!(CopySummary::of([&topic]).state_text(), "1 partition halted");
    assert_eq!(
        list_problems(&[topic]),
        ["orders partition 7: trimmed", "orders partition 0 and 498 more: no response"]
    );
}

#[test]
fn a_forced_promotion_names_the_missing_offsets() {
    let mut topics = [orders(&[200, 150])];
    let expected = [
        "the copy lacks 50 offsets that \"kafka\" is known to have",
        "the newest records of \"kafka\" may be missing: the copy is at least 50 s behind",
    ];
    assert_eq!(losses::list_risks(&topics)[..2], expected);
    assert_eq!(losses::list_losses(&topics), [""; 0]);
    (topics[0].state, topics[0].is_forced) = (MirrorState::Writable, true);
    assert_eq!(
        losses::list_losses(&topics),
        ["orders partition 1: the promotion left out the source's offsets 150 to 199"]
    );
}
