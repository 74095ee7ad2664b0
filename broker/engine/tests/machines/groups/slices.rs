//! Events that concern many groups are handled in slices, between requests.

use std::time::Duration;

use quire_engine::group::coordinator::Input;
use quire_engine::group::{Generation, Heartbeat, Request};
use quire_protocol::limits;

use crate::groups::rig::{GROUP, Rig, heartbeat_request, join_request, offset, partition, topics};

const GROUPS: usize = 600;

/// [`GROUP`] is the last of the groups. Appends are held, so that each call is one input.
fn many_groups() -> Rig {
    let mut rig = Rig::with_one_member();
    rig.commit("m1", 1, vec![offset(partition("a", 0), 7)]).expect("it owns the partition");
    for number in 1..GROUPS {
        rig.join_group(Heartbeat { group: number.to_string().into(), ..join_request("m1", &["a"]) });
    }
    rig.holds_appends = true;
    rig
}

fn is_reassigned(rig: &Rig, group: &str) -> bool {
    rig.coordinator().groups().summary(group).is_some_and(|it| it.generation == Generation(2))
}

fn count_reassigned(rig: &Rig) -> usize {
    rig.coordinator().groups().ids().filter(|id| is_reassigned(rig, id)).count()
}

fn is_due(rig: &Rig) -> bool {
    rig.coordinator().deadline().is_some_and(|at| at <= rig.now.time)
}

fn assert_timers_finish_the_rest(rig: &mut Rig) {
    assert!((1..GROUPS).contains(&count_reassigned(rig)));
    while is_due(rig) {
        rig.wait(Duration::ZERO);
    }
    assert_eq!(count_reassigned(rig), GROUPS);
}

#[test]
fn unrelated_topic_leaves_no_work() {
    let mut rig = many_groups();
    rig.handle(Input::Topics(topics(&[("a", 2), ("b", 1)])));
    assert!(!is_due(&rig) && rig.held.is_empty());
}

#[test]
fn group_follows_a_change_of_topics_before_its_next_request() {
    let mut rig = many_groups();
    rig.handle(Input::Topics(topics(&[("a", 3)])));
    assert!(!is_reassigned(&rig, GROUP));
    rig.send(Request::Heartbeat(heartbeat_request("m1", 1)));
    assert!(is_reassigned(&rig, GROUP));
    assert_timers_finish_the_rest(&mut rig);
}

#[test]
fn offsets_are_removed_although_the_metadata_drops_the_deletion_meanwhile() {
    let mut rig = many_groups();
    rig.handle(Input::Topics(topics(&[("a", 0)])));
    rig.handle(Input::Topics(topics(&[])));
    assert_timers_finish_the_rest(&mut rig);
    assert!(
        rig.coordinator().groups().committed_offsets(GROUPS).iter().all(|group| group.offsets.is_empty())
    );
}

#[test]
fn sessions_expire_in_slices() {
    let mut rig = many_groups();
    rig.wait(limits::GROUP_SESSION_DEFAULT);
    assert_timers_finish_the_rest(&mut rig);
}

/// Without the offset, a new member that starts at the log end skipped the partition's first records.
#[test]
fn group_follows_a_change_of_topics_before_its_last_member_expires() {
    let mut rig = Rig::with_one_member();
    rig.wait(Duration::from_millis(1));
    for number in 1..GROUPS {
        rig.join_group(Heartbeat { group: number.to_string().into(), ..join_request("m1", &["a"]) });
    }
    rig.holds_appends = true;
    rig.handle(Input::Topics(topics(&[("a", 3)])));
    rig.wait(limits::GROUP_SESSION_DEFAULT);
    while is_due(&rig) {
        rig.wait(Duration::ZERO);
    }
    let committed = rig.coordinator().groups().committed_offsets(2 * GROUPS);
    assert_eq!(committed.iter().filter(|group| group.offsets.len() == 1).count(), GROUPS);
}
