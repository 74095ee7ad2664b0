//! Offsets that a restore stores before it creates their topic.

use std::assert_matches;
use std::sync::Arc;

use quire_engine::controller::image::origin::Origin;
use quire_engine::group::coordinator::Input;
use quire_engine::group::topics::Topic;
use quire_engine::group::{Request, Response, Topics};
use quire_protocol::cut::{CutOffset, GivenUp, GroupCut};
use quire_protocol::{Offset, Timestamp};

use crate::groups::rig::{GROUP, Rig, partition, topic, topics};

fn restore(rig: &mut Rig, offset: u64) {
    let offsets = [(partition("a", 0), CutOffset { offset: Offset(offset), ..CutOffset::default() })].into();
    let response = rig.request(Request::RestoreOffsets {
        group: GROUP.into(),
        cut: GroupCut { offsets, ..GroupCut::default() },
    });
    assert_eq!(response, Ok(Response::OffsetsCopied { refused: Vec::new() }));
}

#[test]
fn a_restored_topic_appears_with_exactly_the_restored_offsets() {
    let mut rig = Rig::with_topics(topics(&[]));
    rig.join("waiting", &["a"]);
    restore(&mut rig, 7);
    rig.become_leader();
    let restored = |partitions| {
        Input::Topics(Arc::new(Topics::new(
            [Topic { origin: Origin::Restored, ..topic("a", partitions) }],
            [],
        )))
    };
    rig.handle(restored(2));
    restore(&mut rig, 3);
    assert_eq!(rig.offsets(), [(partition("a", 0), 7)].into());
    rig.handle(restored(3));
    assert_eq!(rig.offsets(), [(partition("a", 0), 7), (partition("a", 2), 0)].into());
}

#[test]
fn a_restored_share_group_keeps_its_type_start_offset_and_counts() {
    let mut rig = Rig::with_topics(topics(&[]));
    let given_up = Some(GivenUp { records: 2, at: Timestamp(9) });
    let start = CutOffset { offset: Offset(7), initial: Some(Offset(3)), given_up, ..CutOffset::default() };
    let offsets = [(partition("a", 0), start)].into();
    let cut = GroupCut { owner: Some("shop".into()), is_share: true, offsets };
    for (is_share, count) in [(true, 0), (false, 1)] {
        let response = rig.request(Request::RestoreOffsets {
            group: GROUP.into(),
            cut: GroupCut { is_share, ..cut.clone() },
        });
        assert_matches!(response, Ok(Response::OffsetsCopied { refused }) if refused.len() == count);
    }
    rig.become_leader();
    rig.handle(Input::Topics(Arc::new(Topics::new(
        [Topic { origin: Origin::Restored, ..topic("a", 1) }],
        [],
    ))));
    assert_eq!(rig.replay_log(topics(&[("a", 1)])).offsets_for_point(), [(GROUP.into(), cut)]);
}
