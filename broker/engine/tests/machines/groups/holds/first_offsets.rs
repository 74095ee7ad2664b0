//! A consumer that starts at the log end must not skip the records that arrive during a pause.

use quire_engine::group::request::{HoldAction, HoldRequest};
use quire_engine::group::{Request, Response};
use quire_protocol::Offset;

use super::CHECK;
use crate::groups::rig::{GROUP, Rig, offset, partition};

/// Sends a request with the same log start for both partitions, and returns the committed offsets.
fn hold_with_start(rig: &mut Rig, action: HoldAction, start: u64) -> Vec<u64> {
    rig.wait(CHECK);
    let starts = [0, 1].map(|index| (partition("a", index), Offset(start))).into();
    let request = HoldRequest { group: GROUP.into(), principal: "ada".into(), action, starts };
    assert_eq!(rig.request(Request::Hold(request)), Ok(Response::Done));
    rig.offsets().into_values().collect()
}

#[test]
fn a_pause_commits_only_missing_offsets_and_they_follow_the_log_start() {
    let mut rig = Rig::with_one_member();
    rig.commit("m1", 1, vec![offset(partition("a", 0), 2)]).expect("it is a member");
    assert_eq!(hold_with_start(&mut rig, HoldAction::Pause, 5), [2, 5]);
    rig.become_leader();
    assert_eq!(hold_with_start(&mut rig, HoldAction::Resume, 9), [2, 9]);
}

#[test]
fn a_commit_on_revocation_replaces_the_first_offset() {
    let mut rig = Rig::with_one_member();
    assert_eq!(hold_with_start(&mut rig, HoldAction::Pause, 5), [5, 5]);
    rig.wait(CHECK);
    rig.commit("m1", 1, vec![offset(partition("a", 0), 7)]).expect("it still has the partition");
    assert_eq!(hold_with_start(&mut rig, HoldAction::Resume, 5), [7, 5]);
}
