//! A script of a group's life cycle, compared with its recorded records and responses.
//!
//! Run this test with `RECORD=1` to rewrite `testdata/groups.txt`.

use std::time::Duration;

use quire_engine::group::coordinator::Input;
use quire_engine::group::{Generation, Record, Request};

use crate::fixtures::assert_recorded;
use crate::groups::rig::{
    GROUP, Rig, commit, heartbeat_owning, heartbeat_request, join_request, offset, partition, partitions,
    static_join_request, topics,
};

enum Step {
    Asks(Box<Request>),
    Waits(u64),
    Topics(u32),
    Moves,
}

fn steps() -> Vec<(&'static str, Step)> {
    let asks = |request| Step::Asks(Box::new(request));
    let says = |heartbeat| asks(Request::Heartbeat(heartbeat));
    vec![
        ("the first member joins", says(join_request("m1", &["a"]))),
        ("it commits", asks(commit("m1", 1, vec![offset(partition("a", 2), 7)]))),
        ("a second one joins, and waits", says(static_join_request("i2", "m2", &["a"]))),
        ("the first is asked to revoke", says(heartbeat_request("m1", 1))),
        ("it commits once more", asks(commit("m1", 1, vec![offset(partition("a", 2), 9)]))),
        ("an offset does not go back", asks(commit("m1", 1, vec![offset(partition("a", 2), 8)]))),
        ("it has given it up", says(heartbeat_owning("m1", 1, partitions("a", [0, 1])))),
        ("a commit of its last epoch", asks(commit("m1", 1, vec![offset(partition("a", 2), 10)]))),
        ("the second takes over", says(heartbeat_request("m2", 2))),
        ("the coordinator moves", Step::Moves),
        ("the second goes on", says(heartbeat_request("m2", 2))),
        ("it leaves for a while", says(heartbeat_request("m2", Generation::STATIC_LEAVE_EPOCH.0))),
        ("and is back in another process", says(static_join_request("i2", "m3", &["a"]))),
        ("the topic grows", Step::Topics(4)),
        ("the first learns of it", says(heartbeat_request("m1", 2))),
        ("no heartbeats arrive", Step::Waits(10)),
        ("the first has not noticed its removal", says(heartbeat_request("m1", 3))),
        ("the group is deleted", asks(Request::DeleteGroup { group: GROUP.into() })),
    ]
}

#[test]
fn the_script_gives_its_recorded_output() {
    let mut rig = Rig::with_topics(topics(&[("a", 3)]));
    let mut script = String::new();
    for (what, step) in steps() {
        script += &format!("# {what}\n");
        let before = rig.log.len();
        let result = match step {
            Step::Asks(request) => Some(rig.request(*request)),
            Step::Waits(seconds) => {
                rig.wait(Duration::from_secs(seconds));
                None
            }
            Step::Topics(count) => {
                rig.handle(Input::Topics(topics(&[("a", count)])));
                None
            }
            Step::Moves => {
                rig.become_leader();
                None
            }
        };
        for (key, value) in &rig.log[before..] {
            let record = Record::decode(key, value.as_deref()).expect("written records decode");
            script += &format!("record: {record:?}\n");
        }
        for removed in rig.removed.drain(..) {
            script += &format!("removed: {removed}\n");
        }
        match result {
            None => {}
            Some(Ok(response)) => script += &format!("answer: {response:?}\n"),
            Some(Err(refusal)) => script += &format!("refused: {refusal}\n"),
        }
        script.push('\n');
    }
    for index in 0..4 {
        let each = partition("a", index);
        script = script.replace(&format!("{each:?}"), &format!("a-{index}"));
    }
    assert_recorded("groups.txt", &script);
}
