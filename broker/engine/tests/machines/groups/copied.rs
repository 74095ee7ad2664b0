//! Offsets that a mirror copies from its source.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::image::undeletion::Undeletion;
use quire_engine::group::coordinator::Input;
use quire_engine::group::request::{
    Commit, CopyOffsets, FetchOffsets, NotCopied, OffsetChange, OffsetToCommit, ResetOffsets, SourceOffset,
};
use quire_engine::group::topics::Topic;
use quire_engine::group::{GroupSettings, Request, Response, Topics};
use quire_protocol::transaction::TransactionOutcome;
use quire_protocol::{LeaderEpoch, Offset, Timestamp, limits};

use crate::groups::rig::{
    GROUP, Rig, commit_request, offset, partition, reset_request, topic, topics, without_no_ops,
};
use crate::groups::transactions::{end, stage, transaction};

/// Topic "a" is a mirror, and "b" is not.
fn mirrored(partitions: u32) -> Arc<Topics> {
    Arc::new(Topics::new([Topic { is_copying: true, ..topic("a", partitions) }, topic("b", 1)], []))
}

fn copy_to(rig: &mut Rig, group: &str, index: u32, offset: Option<(u64, &str)>) -> Option<NotCopied> {
    let offset =
        offset.map(|(offset, metadata)| SourceOffset { offset: Offset(offset), metadata: metadata.into() });
    let request = CopyOffsets {
        group: group.into(),
        offsets: vec![(partition("a", index), offset)],
        ..CopyOffsets::default()
    };
    match rig.request(Request::CopyOffsets(request)) {
        Ok(Response::OffsetsCopied { refused }) => refused.first().map(|(_, why)| *why),
        other => panic!("{other:?}"),
    }
}

fn copy(rig: &mut Rig, index: u32, offset: u64) -> Option<NotCopied> {
    copy_to(rig, GROUP, index, Some((offset, "")))
}

#[test]
fn a_copied_offset_follows_the_source_across_failovers() {
    let mut rig = Rig::with_topics(mirrored(1));
    for (number, metadata) in [(10, "stream time"), (10, "later"), (3, "")] {
        assert_eq!(copy_to(&mut rig, GROUP, 0, Some((number, metadata))), None);
        rig.become_leader();
        let written = without_no_ops(rig.log.clone());
        assert_eq!(copy_to(&mut rig, GROUP, 0, Some((number, metadata))), None);
        assert_eq!(without_no_ops(rig.log.clone()), written, "only changes are written");
        let fetched = rig.request(Request::FetchOffsets(FetchOffsets {
            group: GROUP.into(),
            partitions: None,
            fetcher: None,
        }));
        let Ok(Response::Offsets(offsets)) = fetched else { panic!("{fetched:?}") };
        let stored = &offsets[0].1;
        assert_eq!((stored.offset.0, &*stored.metadata, stored.leader_epoch), (number, metadata, None));
    }
    assert_eq!(copy_to(&mut rig, GROUP, 0, None), None);
    assert_eq!(rig.coordinator().groups().ids().count(), 0);
}

#[test]
fn a_group_that_has_moved_keeps_its_position() {
    let mut rig = Rig::with_topics(mirrored(2));
    copy(&mut rig, 0, 5);
    let commit = commit_request(GROUP, None, vec![offset(partition("a", 0), 4)]);
    let commit = Commit { may_rewind: true, ..commit };
    rig.request(Request::Commit(commit)).expect("the group is empty");
    assert_eq!(copy(&mut rig, 0, 9), Some(NotCopied::CommittedHere));
    assert_eq!(copy_to(&mut rig, GROUP, 0, None), None);
    rig.join("m1", &["b"]);
    assert_eq!(copy(&mut rig, 1, 6), None, "the member reads another topic");
    rig.join("m2", &["a"]);
    assert_eq!([copy(&mut rig, 1, 6), copy(&mut rig, 1, 8)], [None, Some(NotCopied::ConsumedHere)]);
    assert_eq!(rig.offsets(), [(partition("a", 0), 4), (partition("a", 1), 6)].into());
}

#[test]
fn a_repeated_offset_keeps_following_the_source_only_right_after_an_undeletion() {
    let same = offset(partition("a", 0), 5);
    let with_metadata = OffsetToCommit { metadata: "progress".into(), ..same.clone() };
    let reset = OffsetToCommit { change: OffsetChange::Reset, ..same.clone() };
    let window_ms = limits::GROUP_TAKEOVER_WINDOW.as_millis() as i64;
    for (undeleted_ms_ago, committed, refusal, expected) in [
        (Some(0), same.clone(), None, 9),
        (Some(window_ms), same.clone(), Some(NotCopied::CommittedHere), 5),
        (None, same, Some(NotCopied::CommittedHere), 5),
        (Some(0), with_metadata, Some(NotCopied::CommittedHere), 5),
        (Some(0), reset, Some(NotCopied::CommittedHere), 5),
    ] {
        let mut rig = Rig::with_topics(mirrored(1));
        let undeletion = undeleted_ms_ago.map(|ms| {
            let at = Timestamp(rig.now.wall.0 - ms);
            Arc::new(Undeletion { at, first_epochs: vec![LeaderEpoch(2)], ..Undeletion::default() })
        });
        let mirror = Topic { is_copying: true, undeletion, ..topic("a", 1) };
        rig.handle(Input::Topics(Arc::new(Topics::new([mirror], []))));
        copy(&mut rig, 0, 5);
        let commit = Commit { may_rewind: true, ..commit_request(GROUP, None, vec![committed]) };
        rig.request(Request::Commit(commit)).expect("the group is empty");
        rig.become_leader();
        assert_eq!(copy(&mut rig, 0, 9), refusal);
        assert_eq!(rig.offsets(), [(partition("a", 0), expected)].into());
    }
}

#[test]
fn added_partitions_are_copied_and_promoted_topics_are_not() {
    let mut rig = Rig::with_topics(mirrored(1));
    copy(&mut rig, 0, 5);
    rig.handle(Input::Topics(mirrored(2)));
    assert_eq!(copy(&mut rig, 1, 7), None);
    rig.handle(Input::Topics(topics(&[("a", 2)])));
    assert_eq!(copy(&mut rig, 0, 9), Some(NotCopied::NotCopying));
    assert_eq!(rig.offsets(), [(partition("a", 0), 5), (partition("a", 1), 7)].into());
}

#[test]
fn copied_offsets_are_not_evicted_and_count_as_unused_only_after_the_promotion() {
    let offsets_retention = Some(Duration::from_secs(60));
    let settings = GroupSettings { bytes_max: 1000, offsets_retention, ..GroupSettings::default() };
    let mut rig = Rig::with_settings(settings, mirrored(1));
    let (large, too_long) = ("m".repeat(600), "m".repeat(limits::COMMIT_METADATA_BYTES_MAX + 1));
    assert_eq!(copy_to(&mut rig, GROUP, 0, Some((5, &large))), None);
    assert_eq!(copy_to(&mut rig, "other", 0, Some((5, &large))), Some(NotCopied::TooMany));
    assert_eq!(copy_to(&mut rig, GROUP, 0, Some((6, &too_long))), Some(NotCopied::MetadataTooLong));
    rig.wait(2 * limits::OFFSETS_EXPIRY_INTERVAL);
    assert_eq!(rig.offsets(), [(partition("a", 0), 5)].into());
    assert_eq!(rig.coordinator().groups().committed_offsets(9)[0].offsets, []);
    rig.handle(Input::Topics(topics(&[("a", 1)])));
    assert_eq!(rig.coordinator().groups().committed_offsets(9)[0].offsets, [(partition("a", 0), Offset(5))]);
    rig.wait(2 * limits::OFFSETS_EXPIRY_INTERVAL);
    assert_eq!(rig.offsets(), [].into());
}

#[test]
fn a_late_copy_does_not_undo_the_offsets_of_a_promotion() {
    let mut rig = Rig::with_topics(mirrored(1));
    let for_promotion = |rig: &mut Rig, offset| {
        let offsets = vec![(partition("a", 0), Some(SourceOffset { offset, metadata: "".into() }))];
        let request = CopyOffsets { group: GROUP.into(), is_for_promotion: true, offsets, is_share: false };
        rig.request(Request::CopyOffsets(request)).expect("it is answered");
        rig.offsets()[&partition("a", 0)]
    };
    copy(&mut rig, 0, 5);
    assert_eq!(for_promotion(&mut rig, Offset(8)), 5, "the promotion has not begun");
    rig.handle(Input::Topics(Arc::new(Topics::new([Topic { awaits_offsets: true, ..topic("a", 1) }], []))));
    assert_eq!(for_promotion(&mut rig, Offset(8)), 8);
    assert_eq!(copy(&mut rig, 0, 6), Some(NotCopied::NotCopying));
    rig.handle(Input::Topics(topics(&[("a", 1)])));
    assert_eq!(for_promotion(&mut rig, Offset(3)), 8, "the promotion has ended");
}

#[test]
fn offsets_from_before_a_return_give_way_to_the_sources() {
    let mut rig = Rig::with_topics(mirrored(1));
    rig.request(Request::Commit(commit_request(GROUP, None, vec![offset(partition("a", 0), 40)])))
        .expect("the group is empty");
    assert_eq!(copy(&mut rig, 0, 30), Some(NotCopied::CommittedHere));
    let returned = Topic { is_copying: true, returned_at: Some(Timestamp(i64::MAX)), ..topic("a", 1) };
    rig.handle(Input::Topics(Arc::new(Topics::new([returned], []))));
    assert_eq!(copy(&mut rig, 0, 30), None);
    assert_eq!(rig.offsets(), [(partition("a", 0), 30)].into());
}

#[test]
fn a_share_groups_start_follows_the_source_across_failovers() {
    let mut rig = Rig::with_topics(mirrored(1));
    for start in [7, 12, 3].map(Offset) {
        let start = SourceOffset { offset: start, metadata: "".into() };
        let offsets = vec![(partition("a", 0), Some(start.clone()))];
        let request = CopyOffsets { group: GROUP.into(), is_share: true, offsets, is_for_promotion: false };
        assert_eq!(
            rig.request(Request::CopyOffsets(request)),
            Ok(Response::OffsetsCopied { refused: vec![] })
        );
        rig.become_leader();
        let starts = rig.coordinator().groups().copied_share_starts();
        assert_eq!(starts, [(GROUP.into(), [(partition("a", 0), start)].into())]);
    }
}

/// A promotion waits only for a group that is consumed here. It must not end while an abort can leave the older offset.
#[test]
fn a_group_with_an_open_transaction_counts_as_consumed_until_its_outcome_is_known() {
    for (outcome, refusal, expected) in [
        (TransactionOutcome::Abort, None, 8),
        (TransactionOutcome::Commit, Some(NotCopied::CommittedHere), 6),
    ] {
        let mut rig = Rig::with_topics(mirrored(1));
        copy(&mut rig, 0, 5);
        stage(&mut rig, transaction(7, 0, 1), 6);
        assert_eq!(copy(&mut rig, 0, 8), Some(NotCopied::ConsumedHere));
        end(&mut rig, transaction(7, 0, 1), outcome);
        assert_eq!(copy(&mut rig, 0, 8), refusal);
        assert_eq!(rig.offsets()[&partition("a", 0)], expected);
    }
}

#[test]
fn an_offset_from_before_a_return_is_listed_until_the_source_confirms_or_lacks_it() {
    let mut rig = Rig::with_topics(mirrored(2));
    let offsets = vec![offset(partition("a", 0), 40), offset(partition("a", 1), 50)];
    rig.request(Request::Commit(commit_request(GROUP, None, offsets))).expect("the group is empty");
    assert_eq!(rig.coordinator().groups().offsets_before_return(), []);

    rig.wait(Duration::from_secs(1));
    let returned = Topic { is_copying: true, returned_at: Some(rig.now.wall), ..topic("a", 2) };
    rig.handle(Input::Topics(Arc::new(Topics::new([returned], []))));
    rig.wait(Duration::from_secs(1));
    assert_eq!(rig.coordinator().groups().offsets_before_return()[0].1.len(), 2);

    assert_eq!([copy(&mut rig, 0, 40), copy_to(&mut rig, GROUP, 1, None)], [None, None]);
    assert_eq!(rig.coordinator().groups().offsets_before_return(), []);
    assert_eq!(rig.offsets(), [(partition("a", 0), 40)].into());
}

#[test]
fn a_group_that_the_source_has_deleted_since_the_failover_is_removed_despite_its_owner() {
    let mut rig = Rig::with_topics(topics(&[("a", 1)]));
    let reset =
        ResetOffsets { principal: "ada".into(), ..reset_request(GROUP, vec![offset(partition("a", 0), 40)]) };
    rig.request(Request::ResetOffsets(reset)).expect("the group is empty");

    let returned = Topic { is_copying: true, returned_at: Some(Timestamp(i64::MAX)), ..topic("a", 1) };
    rig.handle(Input::Topics(Arc::new(Topics::new([returned], []))));
    assert_eq!(copy_to(&mut rig, GROUP, 0, None), None);
    assert_eq!(rig.coordinator().groups().ids().count(), 0);
}
