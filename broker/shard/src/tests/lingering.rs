//! When small batches wait for the commit that is under way.

use std::assert_matches;

use super::*;
use crate::replica::limits::LINGER_MAX;

/// Returns a leader whose commits took these times, with one more under way.
fn after_commits(mut rig: Rig, millis: &[u64]) -> (Rig, Stream) {
    let mut stream = Stream::new(Acks::All);
    for millis in millis {
        rig.produce(&stream, "timed");
        rig.advance(Duration::from_millis(*millis));
        commit(&mut rig);
        assert_matches!(stream.take_offsets()[..], [Ok(_)]);
    }
    assert_eq!(appended_by(&mut rig, |rig| rig.produce(&stream, "under way")), 1, "a lone batch never waits");
    (rig, stream)
}

fn commit(rig: &mut Rig) {
    rig.run_all();
    rig.catch_up_follower(2, 2);
}

fn appended_by(rig: &mut Rig, step: impl FnOnce(&mut Rig)) -> u64 {
    let before = rig.handle().reader().end_offset();
    step(rig);
    rig.handle().reader().end_offset().since(before)
}

#[test]
fn batches_wait_only_while_replicated_commits_are_slower_than_usual() {
    for (millis, appended) in [(&[1, 3][..], 0), (&[1, 2], 1), (&[20, 25], 1), (&[1, 3, 1], 1)] {
        let (mut rig, stream) = after_commits(Rig::leader_of_three(), millis);
        assert_eq!(appended_by(&mut rig, |rig| rig.produce(&stream, "next")), appended, "{millis:?}");
    }
    let (mut alone, stream) = after_commits(Rig::with_first_record(TopicConfig::default()), &[1, 3]);
    assert_eq!(appended_by(&mut alone, |rig| rig.produce(&stream, "next")), 1);
}

#[test]
fn a_commit_the_deadline_or_other_batches_end_the_wait() {
    let check = |appended, step: &dyn Fn(&mut Rig)| {
        let (mut rig, mut stream) = after_commits(Rig::leader_of_three(), &[1, 3]);
        assert_eq!(appended_by(&mut rig, |rig| (0..2).for_each(|_| rig.produce(&stream, "waits"))), 0);
        assert_eq!(rig.shard.deadline(), Some(rig.now.time + LINGER_MAX));
        assert_eq!(appended_by(&mut rig, step), appended);
        commit(&mut rig);
        assert_eq!(stream.take_offsets(), [Ok(3), Ok(4), Ok(5)]);
    };
    check(2, &commit);
    check(2, &|rig| rig.advance_and_run(LINGER_MAX));
    check(3, &|rig| rig.produce(&Stream::new(Acks::Leader), "needs no follower"));
    check(3, &|rig| rig.produce(&Stream::new(Acks::All), &"x".repeat(9000)));
    check(32, &|rig| (0..30).for_each(|_| rig.produce(&Stream::new(Acks::All), "many")));
}
