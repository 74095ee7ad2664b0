use quire_client::{Error, Offset, PartitionIndex};

use super::*;
use crate::group::sample::{id, member, progress, snapshot};

fn problems(snapshot: &Snapshot) -> Vec<String> {
    explain(snapshot, snapshot).into_iter().map(|finding| finding.what).collect()
}

#[test]
fn healthy_group_has_no_findings() {
    let snapshot = snapshot(
        vec![member("a", &[0, 1])],
        vec![progress(0, 100, 100, 400, Some(0)), progress(1, 100, 90, 1, Some(0))],
    );
    assert_eq!(problems(&snapshot), [""; 0]);
}

#[test]
fn unassigned_partitions_are_reported() {
    let mut snapshot = snapshot(vec![member("a", &[0])], vec![progress(0, 100, 100, 400, Some(0))]);
    snapshot.unassigned = member("b", &[1, 2]).assigned;
    let what = "partitions 1, 2 of flights: not assigned to a member, \
        because the group's 1 member can read no more partitions of one broker";
    assert_eq!(problems(&snapshot), [what]);
}

#[test]
fn records_in_a_partition_without_an_owner_are_reported() {
    let partitions =
        vec![progress(0, 9, 9, 1, Some(0)), progress(1, 0, 0, 1, None), progress(2, 10, 0, 1, None)];
    let mut snapshot = snapshot(vec![member("a", &[0])], partitions);
    snapshot.group.protocol = "classic".into();
    let findings = explain(&snapshot, &snapshot);
    assert_eq!(
        problems(&snapshot),
        ["partition 2 of flights: no member is assigned to read the 10 waiting records"]
    );
    assert!(findings[0].weight == Severity::Stuck && findings[0].todo.contains("restart"), "{findings:?}");

    snapshot.group.members[0].target = member("a", &[0, 2]).target;
    assert_eq!(problems(&snapshot), [""; 0], "the partition is on its way to a member");
}

#[test]
fn empty_group_is_reported_with_its_lag() {
    let snapshot = snapshot(vec![], vec![progress(0, 100, 60, 9, None), progress(1, 10, 10, 9, None)]);
    assert_eq!(
        problems(&snapshot),
        ["the group has had no members for 3 m 10 s: no member processes its 40 waiting records"]
    );
    assert_eq!(
        explain(&snapshot, &snapshot)[0].todo,
        "start its consumers; if they keep stopping, see their logs"
    );
}

#[test]
fn a_group_without_members_that_has_processed_everything_is_not_stuck() {
    let snapshot = snapshot(vec![], vec![progress(0, 100, 100, 9, None)]);
    let findings = explain(&snapshot, &snapshot);
    assert_eq!(findings[0].what, "the group has had no members for 3 m 10 s: it has processed all records");
    assert_eq!((findings.len(), findings[0].weight), (1, Severity::Note));
    assert_eq!(findings[0].todo, "nothing to do: a consumer that joins continues with the next record");
    let limited = Snapshot { offsets_retention: Some(Duration::from_secs(250)), ..snapshot };
    let todo = &explain(&limited, &limited)[0].todo;
    assert!(
        todo.ends_with("unless none joins within 1 m 0 s: then the group's offsets are deleted"),
        "{todo}"
    );
}

#[test]
fn silent_member_is_reported_with_remaining_session() {
    let mut silent = member("worker-b", &[1]);
    silent.silent_for = Some(Duration::from_secs(40));
    let snapshot = snapshot(vec![member("a", &[0]), silent], vec![]);
    let findings = explain(&snapshot, &snapshot);
    assert_eq!(findings[0].weight, Severity::Stuck);
    assert_eq!(
        findings[0].what,
        "member worker-b (billing/1.0 at 10.0.0.11) has sent no heartbeat for 40.0 s, and no member reads its partition 1 of flights"
    );
    let next = "in 5.00 s the group removes it, and the other members get its partitions";
    assert!(findings[0].todo.contains(next), "{}", findings[0].todo);
}

#[test]
fn silent_sole_member_needs_a_replacement() {
    let mut silent = member("worker-b", &[1]);
    silent.silent_for = Some(Duration::from_secs(40));
    let snapshot = snapshot(vec![silent], vec![]);
    let todo = &explain(&snapshot, &snapshot)[0].todo;
    assert!(todo.ends_with("wait for a new one"), "{todo}");
}

#[test]
fn a_member_that_was_removed_is_named_until_it_is_back() {
    let gone = |id: &str, seconds| RemovedMember {
        id: id.to_owned(),
        ago: Duration::from_secs(seconds),
        kept_partitions: false,
    };
    let mut snapshot = snapshot(vec![member("a", &[0])], vec![]);
    snapshot.removed = vec![gone("long-ago", 4000), gone("a-0123456789", 20), gone("killed-0123", 12)];
    assert_eq!(problems(&snapshot), ["member killed-0 was removed 12.0 s ago: its heartbeats stopped"]);
}

#[test]
fn member_without_commits_is_reported_with_its_lag() {
    let held = vec![progress(3, 20_000, 2000, 41, Some(0)), progress(4, 10, 10, 41, Some(0))];
    assert_eq!(
        problems(&snapshot(vec![member("a", &[3, 4])], held)),
        [
            "partition 3 of flights: member a (billing/1.0 at 10.0.0.11) has committed nothing for 41.0 s, and 18,000 records wait"
        ]
    );
    let mut never = progress(3, 20, 0, 0, Some(0));
    (never.committed, never.committed_at) = (None, None);
    assert_eq!(
        problems(&snapshot(vec![member("a", &[3])], vec![never])),
        [
            "partition 3 of flights: member a (billing/1.0 at 10.0.0.11) has not committed anything yet, and 20 records wait"
        ]
    );
}

#[test]
fn silent_member_is_not_called_stuck_on_a_record() {
    let todo = |silent_for: u64| {
        let mut member = member("a", &[3]);
        member.silent_for = Some(Duration::from_secs(silent_for));
        let findings = explain(
            &snapshot(vec![member.clone()], vec![progress(3, 20, 10, 41, Some(0))]),
            &snapshot(vec![member], vec![progress(3, 20, 10, 41, Some(0))]),
        );
        findings.last().map(|finding| finding.todo.clone())
    };
    assert_eq!(todo(40).as_deref(), Some("see the entry of that member"));
    assert_eq!(
        todo(1).as_deref(),
        Some("check whether it is stuck on a record, has paused a partition, or lacks a manual commit")
    );
}

/// A quiet topic must not look behind each time a record arrives.
#[test]
fn fresh_record_is_not_reported_as_lag() {
    let of_age = |seconds| {
        let mut progress = progress(3, 11, 10, 600, Some(0));
        progress.log.as_mut().expect("known").behind = Some(Duration::from_secs(seconds));
        problems(&snapshot(vec![member("a", &[3])], vec![progress]))
    };
    assert_eq!(of_age(1), [""; 0]);
    assert_eq!(of_age(30).len(), 1);
}

#[test]
fn lag_behind_a_partition_without_a_leader_is_unknown_and_not_zero() {
    let mut offline = progress(5, 10, 5, 1, None);
    offline.log =
        Err(Error::NoLeader { topic: "flights".into(), partition: PartitionIndex(5), leader: None });
    let lag = |snapshot: &Snapshot| crate::group::total_lag(snapshot, &Default::default());
    let mut alone = snapshot(Vec::new(), vec![offline.clone()]);
    alone.group.summary.state = GroupState::Empty;
    assert_eq!(lag(&alone), "lag unknown: no answer for 1 partition");
    assert!(problems(&alone).iter().any(|what| what.ends_with("it is not known whether records wait")));
    let beside = snapshot(Vec::new(), vec![offline, progress(6, 10, 5, 1, None)]);
    assert!(lag(&beside).starts_with("lag at least "), "{}", lag(&beside));
}

#[test]
fn leaderless_partition_is_reported() {
    let mut progress = progress(5, 10, 5, 1, Some(0));
    let error = Error::NoLeader { topic: "flights".into(), partition: PartitionIndex(5), leader: None };
    progress.log = Err(error);
    assert_eq!(
        problems(&snapshot(vec![member("a", &[5])], vec![progress])),
        ["partition 5 of flights: partition 5 of \"flights\" has no reachable leader"]
    );
}

#[test]
fn slow_revocation_reports_owner_and_waiter() {
    let mut slow = member("a", &[0, 1]);
    slow.revoking = vec![MemberPartition { topic: "flights".into(), id: id(1) }];
    slow.revoking_for = Some(Duration::from_secs(12));
    let mut waiting = member("b", &[]);
    waiting.target = slow.revoking.clone();
    waiting.awaited = vec![(slow.revoking[0].clone(), "a-012345".into())];
    let mut snapshot = snapshot(vec![slow, waiting], vec![]);
    snapshot.group.summary.state = GroupState::Reconciling;
    let problems = problems(&snapshot);
    assert!(
        problems[0].contains("a (billing/1.0 at 10.0.0.11) was asked 12.0 s ago to give up partition 1"),
        "{problems:?}"
    );
    assert!(
        problems
            .iter()
            .any(|what| what.contains("waits for partition 1 of flights, which a-012345 still has")),
        "{problems:?}"
    );
    assert!(
        problems.iter().any(|what| what.contains("changing hands for 3 m 10 s (generation 7)")),
        "{problems:?}"
    );
}

#[test]
fn growing_lag_is_reported_with_both_rates() {
    let earlier = snapshot(vec![member("a", &[0])], vec![progress(0, 10_000, 1000, 1, Some(0))]);
    let mut now = snapshot(vec![member("a", &[0])], vec![progress(0, 14_000, 2000, 1, Some(0))]);
    now.at = Timestamp(earlier.at.0 + 2000);
    now.progress[0].committed_at = Some(now.at);
    let problems: Vec<_> = explain(&earlier, &now).into_iter().map(|finding| finding.what).collect();
    assert_eq!(
        problems,
        ["partition 0 of flights: 2,000 records/s come in and 500/s are processed: the group falls behind"]
    );
}

#[test]
fn past_and_imminent_retention_loss_is_reported() {
    let mut gone = progress(0, 100, 50, 1, Some(0));
    let mut soon = progress(1, 100, 50, 1, Some(0));
    if let (Ok(gone), Ok(soon)) = (&mut gone.log, &mut soon.log) {
        gone.lost = 10;
        soon.retention_in = Some(Duration::from_secs(600));
    }
    let problems = problems(&snapshot(vec![member("a", &[0, 1])], vec![gone, soon]));
    assert_eq!(
        problems[0],
        "partition 0 of flights: retention or a trim removed 10 records before the group had processed them"
    );
    assert!(
        problems[1].starts_with("partition 1 of flights: in 10 m 0 s retention removes records"),
        "{problems:?}"
    );
}

#[test]
fn idle_members_are_reported() {
    let problems = problems(&snapshot(vec![member("a", &[0]), member("b", &[])], vec![]));
    assert_eq!(problems, ["1 of 2 members have no partition (b)"]);
}

#[test]
fn an_offset_beyond_the_end_is_reported_before_and_after_a_member_goes_back() {
    let beyond = GroupProgress { committed: Some(Offset(100)), ..progress(0, 2, 2, 9, None) };
    let before = problems(&snapshot(vec![], vec![beyond]));
    assert!(before[0].contains("the committed offset 100 is beyond the end of the log, 2;"), "{before:?}");
    assert!(before[1].ends_with("it is not known whether records wait"), "{before:?}");
    let mut after = snapshot(vec![member("a", &[0])], vec![progress(0, 2, 2, 1, Some(0))]);
    let (partition, ago) = (PartitionIndex(0), Duration::from_secs(190));
    after.rewound =
        vec![RewoundOffset { topic: "flights".into(), partition, from: Offset(100), to: Offset(0), ago }];
    let what = "partition 0 of flights: a member moved the committed offset back from 100 to 0, 3 m 10 s ago";
    assert_eq!(problems(&after), [what]);
}

fn open_transaction(first_offset: u64, seconds: u64) -> BlockingTransaction {
    let (transactional_id, principal) = ("pay 1".to_owned(), "checkout".to_owned());
    BlockingTransaction {
        producer_id: 7,
        owner: Some(TransactionOwner { transactional_id, principal, timeout: Duration::from_secs(60) }),
        age: Some(Duration::from_secs(seconds)),
        first_offsets: vec![(id(3), Offset(first_offset))],
        pending: Vec::new(),
    }
}

#[test]
fn an_open_transaction_is_blamed_in_place_of_the_member_that_waits_for_it() {
    let mut snapshot = snapshot(vec![member("a", &[3])], vec![progress(3, 20_000, 2000, 41, Some(0))]);
    snapshot.transactions = vec![open_transaction(2001, 40)];
    let what = "partition 3 of flights: transaction \"pay 1\" of user checkout has been open for 40.0 s, \
                and committed reads stop at offset 2,001";
    let todo = "check its producer; it times out within 20.0 s, or abort it now: quire transaction abort 'pay 1' --older-than 40s";
    assert_eq!(
        explain(&snapshot, &snapshot),
        [Finding { weight: Severity::Stuck, what: what.into(), todo: todo.into() }]
    );

    snapshot.transactions = vec![open_transaction(9000, 40)];
    let weights: Vec<_> = explain(&snapshot, &snapshot).iter().map(|finding| finding.weight).collect();
    assert_eq!(weights, [Severity::Slow, Severity::Note], "the member has records to process before it");
}

#[test]
fn pending_offsets_are_reported_by_producer_id_if_the_owner_is_unknown() {
    let mut snapshot = snapshot(vec![member("a", &[3])], vec![]);
    let (pending, first_offsets) = (vec![("flights".to_owned(), 3)], Vec::new());
    snapshot.transactions = vec![BlockingTransaction {
        owner: None,
        age: None,
        pending,
        first_offsets,
        ..open_transaction(0, 0)
    }];
    let what = "partition 3 of flights: a transaction of producer 7 is open with offsets of the group, \
        and a new member cannot start reading there until it ends";
    assert_eq!(problems(&snapshot), [what]);
}

#[test]
fn a_transaction_leads_if_an_empty_group_could_read_nothing() {
    for seconds in [2, 40] {
        let mut snapshot = snapshot(vec![], vec![progress(3, 20_000, 2000, 41, None)]);
        snapshot.transactions = vec![open_transaction(2000, seconds)];
        let found = problems(&snapshot);
        assert!(found[0].contains("transaction \"pay 1\""), "{found:?}");
        assert!(found[1].ends_with("a new member would wait for an open transaction"), "{found:?}");
        snapshot.transactions = vec![open_transaction(9000, seconds)];
        assert!(
            problems(&snapshot)[0].contains("no member processes"),
            "it has records before the transaction"
        );
    }
}

#[test]
fn the_abort_command_works_for_any_transactional_id() {
    let mut transaction = open_transaction(2000, 40);
    transaction.owner.as_mut().expect("it has one").transactional_id = "-a\n\x1b[1m".to_owned();
    let mut snapshot = snapshot(vec![member("a", &[3])], vec![progress(3, 20_000, 2000, 41, Some(0))]);
    snapshot.transactions = vec![transaction];
    let todo = &explain(&snapshot, &snapshot)[0].todo;
    assert!(todo.ends_with(r"quire transaction abort --older-than 40s -- $'-a\n\x1b[1m'"), "{todo}");
}
