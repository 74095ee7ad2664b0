//! Running groups whose topic is undeleted, or created again.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::image::origin::Origin;
use quire_engine::controller::image::undeletion::Undeletion;
use quire_engine::coordination::Event;
use quire_engine::group::Topics;
use quire_engine::group::classic::request::ClassicRequest;
use quire_engine::group::coordinator::Input;
use quire_engine::group::request::{CopyOffsets, HoldAction, HoldRequest, Request, SourceOffset};
use quire_engine::group::topics::Topic;
use quire_protocol::{LeaderEpoch, Offset, PartitionIndex};

use super::classic::rig::{
    ClassicRig, assignment, consumer_join, leaving_member, member_ref, rebalancing_error, stable_group,
    sync_group,
};
use super::rig::{GROUP, offset, partition, topic, topics};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a group that committed offset 40 in partition 0 before the deletion.
fn group_of_deleted_topic() -> (ClassicRig, Arc<str>, i32) {
    let (mut classic, mut members, generation) = stable_group(1);
    classic
        .commit(Some(member_ref(&members[0], generation)), vec![offset(partition("a", 0), 40)])
        .expect("it is a member");
    classic.handle(Input::Topics(topics(&[])));
    classic.wait(SECOND);
    (classic, members.remove(0), generation)
}

/// Partition 1 is empty, at offset 7.
fn undelete(classic: &mut ClassicRig, first_epochs: Vec<LeaderEpoch>) {
    let offsets =
        [(PartitionIndex(0), Offset(0)..Offset(50)), (PartitionIndex(1), Offset(7)..Offset(7))].into();
    let undeletion = Undeletion { at: classic.rig.now.wall, first_epochs, offsets, ..Undeletion::default() };
    classic.handle(Input::Topics(Arc::new(Topics::new(
        [Topic { undeletion: Some(Arc::new(undeletion)), ..topic("a", 2) }],
        [],
    ))));
}

#[test]
fn a_position_in_the_newcomer_does_not_replace_the_offset_even_if_the_coordinator_changes() {
    for changes_coordinator in [false, true] {
        let (mut classic, member, generation) = group_of_deleted_topic();
        if changes_coordinator {
            classic.rig.handle_event(Event::Partition(None));
        }
        undelete(&mut classic, vec![LeaderEpoch(2); 2]);
        if changes_coordinator {
            classic.rig.become_leader();
        }

        let _ = classic.commit(Some(member_ref(&member, generation)), vec![offset(partition("a", 0), 900)]);
        assert_eq!(classic.heartbeat(&member, generation), rebalancing_error());
        classic.leave(vec![leaving_member(&member)]);
        classic.wait(SECOND);
        assert_eq!(classic.rig.offsets(), [(partition("a", 0), 40), (partition("a", 1), 7)].into());
        assert!(
            classic.rig.describe().last_reset.is_none(),
            "an undo must not lead to the newcomer's position"
        );
    }
}

/// After a failover, the returned cluster still has the group's members until their sessions end.
#[test]
fn an_undeleted_mirror_keeps_following_the_sources_offsets() {
    // The member commits nothing, its old offset, or its position in the newcomer.
    for position in [None, Some(40), Some(900)] {
        let (mut classic, member, generation) = group_of_deleted_topic();
        let at = classic.rig.now.wall;
        let undeletion = Undeletion { at, first_epochs: vec![LeaderEpoch(2); 2], ..Undeletion::default() };
        let mirror = Topic {
            undeletion: Some(Arc::new(undeletion)),
            is_copying: true,
            returned_at: Some(at),
            ..topic("a", 2)
        };
        classic.handle(Input::Topics(Arc::new(Topics::new([mirror], []))));
        if let Some(position) = position {
            let commit = classic
                .commit(Some(member_ref(&member, generation)), vec![offset(partition("a", 0), position)]);
            commit.expect("it is a member");
        }
        classic.leave(vec![leaving_member(&member)]);
        classic.wait(SECOND);

        let source = SourceOffset { offset: Offset(45), metadata: Arc::default() };
        let offsets = [0, 1].map(|index| (partition("a", index), Some(source.clone()))).into();
        let copy = CopyOffsets { group: GROUP.into(), offsets, ..CopyOffsets::default() };
        classic.rig.request(Request::CopyOffsets(copy)).expect("the group exists");
        assert_eq!(classic.rig.offsets(), [(partition("a", 0), 45), (partition("a", 1), 45)].into());
    }
}

#[test]
fn under_another_name_the_group_only_rebalances() {
    let (mut classic, member, generation) = group_of_deleted_topic();
    undelete(&mut classic, Vec::new());
    assert_eq!(classic.heartbeat(&member, generation), rebalancing_error());
    assert!(classic.rig.describe().hold.is_none());
    assert_eq!(classic.rig.offsets(), [(partition("a", 0), 40), (partition("a", 1), 7)].into());
}

#[test]
fn the_return_to_the_offsets_cannot_be_cancelled() {
    let (mut classic, ..) = group_of_deleted_topic();
    let action = HoldAction::CancelReset { id: classic.rig.now.wall.0 as u64 };
    undelete(&mut classic, vec![LeaderEpoch(2); 2]);
    let cancel = HoldRequest { group: GROUP.into(), principal: "ada".into(), action, starts: Vec::new() };
    assert!(
        classic
            .rig
            .request(Request::Hold(cancel))
            .is_err_and(|error| error.to_string().contains("undeleted"))
    );
}

#[test]
fn every_partition_gets_an_offset_although_a_leader_and_the_coordinator_fail() {
    for first_epochs in [vec![LeaderEpoch(2); 2], Vec::new()] {
        let (mut classic, ..) = stable_group(1);
        classic.handle(Input::Topics(topics(&[])));
        classic.wait(SECOND);
        classic.rig.handle_event(Event::Partition(None));

        let offsets = [(PartitionIndex(1), Offset(7)..Offset(9))].into();
        let undeletion =
            Undeletion { at: classic.rig.now.wall, first_epochs, offsets, ..Undeletion::default() };
        let undeleted = Topic { undeletion: Some(Arc::new(undeletion)), ..topic("a", 2) };
        classic.handle(Input::Topics(Arc::new(Topics::new([undeleted], []))));
        classic.rig.become_leader();
        assert_eq!(classic.rig.offsets(), [(partition("a", 0), 0), (partition("a", 1), 7)].into());
    }
}

#[test]
fn a_position_in_a_deleted_topic_does_not_become_the_offset_of_its_successor() {
    for changes_coordinator in [false, true] {
        let mut classic = ClassicRig::with_topics(topics(&[("a", 1)]));
        let member = classic.join_now(consumer_join("c0")).member;
        let generation = classic.rig.describe().summary.generation.0;
        let assignments = vec![(member.clone(), assignment(&[("a", &[0])]))];
        classic
            .request(ClassicRequest::Sync(sync_group(&member, generation, assignments)))
            .expect("it leads");

        classic.handle(Input::Topics(topics(&[("a", 0)])));
        if changes_coordinator {
            classic.rig.handle_event(Event::Partition(None));
        }
        let successor = Topic { name: "a".into(), ..topic("b", 1) };
        classic.handle(Input::Topics(Arc::new(Topics::new([successor], []))));
        if changes_coordinator {
            classic.rig.become_leader();
        }

        let _ = classic.commit(Some(member_ref(&member, generation)), vec![offset(partition("b", 0), 900)]);
        assert_eq!(classic.heartbeat(&member, generation), rebalancing_error());
        classic.leave(vec![leaving_member(&member)]);
        classic.wait(SECOND);
        assert_eq!(classic.rig.offsets(), [(partition("b", 0), 0)].into());
    }
}

/// A classic assignment has only names, so a new coordinator cannot tell which topic the member has read. Only the origin can.
#[test]
fn a_group_is_not_rewound_in_a_topic_with_a_new_name() {
    for (origin, is_rewound) in [(Origin::New, false), (Origin::Successor, true)] {
        let mut classic = ClassicRig::with_topics(topics(&[("a", 1)]));
        let member = classic.join_now(consumer_join("c0")).member;
        let generation = classic.rig.describe().summary.generation.0;
        let assignments = vec![(member.clone(), assignment(&[("a", &[0])]))];
        classic
            .request(ClassicRequest::Sync(sync_group(&member, generation, assignments)))
            .expect("it leads");

        // The new coordinator sees the topic as added, and the member as assigned to it.
        classic.rig.handle_event(Event::Partition(None));
        let added = Topic { name: "a".into(), origin, ..topic("b", 1) };
        classic.handle(Input::Topics(Arc::new(Topics::new([added], []))));
        classic.rig.become_leader();

        let _ = classic.commit(Some(member_ref(&member, generation)), vec![offset(partition("b", 0), 900)]);
        classic.leave(vec![leaving_member(&member)]);
        classic.wait(SECOND);
        assert_eq!(
            classic.rig.offsets(),
            [(partition("b", 0), if is_rewound { 0 } else { 900 })].into(),
            "{origin:?}"
        );
    }
}

/// The topic is recent and has no offsets, but was never deleted. Seeds `0x100500170` and `0x2005001ec` lost a commit to such a reset.
#[test]
fn a_new_coordinator_does_not_move_a_mixed_group_that_was_assigned_the_new_topic() {
    let mut classic = ClassicRig::with_topics(topics(&[]));
    classic.handle(Input::Topics(topics(&[("a", 1)])));
    let member = classic.join_now(consumer_join("c0")).member;
    let generation = classic.rig.describe().summary.generation.0;
    let assignments = vec![(member.clone(), assignment(&[("a", &[0])]))];
    classic.request(ClassicRequest::Sync(sync_group(&member, generation, assignments))).expect("it leads");
    classic.rig.join("m1", &["a"]);

    classic.rig.handle_event(Event::Partition(None));
    classic.rig.become_leader();
    assert!(classic.rig.describe().hold.is_none());
}
