//! Unclean elections based on the intact records in each log.

use std::assert_matches;

use quire_engine::controller::partitions::election;
use quire_protocol::Offset;
use quire_protocol::contents::{LogContents, Run};

use super::*;

/// Builds a log from runs of (leader epoch, first offset, end offset).
fn epoch_log(high_watermark: u64, runs: &[(u32, u64, u64)]) -> LogContents {
    let run =
        |&(epoch, from, to)| Run { leader_epoch: LeaderEpoch(epoch), offsets: Offset(from)..Offset(to) };
    LogContents {
        high_watermark: Offset(high_watermark),
        runs: runs.iter().map(run).collect(),
        ..LogContents::default()
    }
}

fn mark_damaged(log: LogContents) -> LogContents {
    LogContents { is_damaged: true, ..log }
}

/// Returns the planned leader and the lost offsets.
fn plan_election(
    unclean_epoch: Option<u32>,
    logs: impl IntoIterator<Item = LogContents>,
) -> Option<(u32, Vec<(u64, u64)>)> {
    let (cluster, id) = Cluster::with_three_brokers("2");
    let partition = Partition { unclean_epoch: unclean_epoch.map(LeaderEpoch), ..cluster.partition(id) };
    let plan = election::plan_unclean_election(&partition, &(0..).map(BrokerId).zip(logs).collect())?;
    Some((plan.leader.0, plan.lost.iter().map(|lost| (lost.start.0, lost.end.0)).collect()))
}

#[test]
fn the_replica_with_the_most_intact_records_leads() {
    let logs = [epoch_log(0, &[]), mark_damaged(epoch_log(5001, &[(1, 0, 5000)])), epoch_log(0, &[])];
    assert_eq!(plan_election(None, logs), Some((1, vec![(5000, 5001)])));
    let logs =
        [epoch_log(60, &[(1, 0, 60)]), mark_damaged(epoch_log(90, &[(1, 0, 10), (1, 12, 60), (2, 60, 100)]))];
    assert_eq!(plan_election(None, logs), Some((1, vec![(10, 12)])));
}

#[test]
fn an_intact_replica_wins_a_tie() {
    let plan = plan_election(None, [mark_damaged(epoch_log(9, &[(1, 0, 9)])), epoch_log(9, &[(1, 0, 9)])]);
    assert_eq!(plan, Some((1, vec![])));
}

#[test]
fn uncommitted_tail_that_a_later_leader_replaced_does_not_count() {
    let logs = [epoch_log(10, &[(1, 0, 500)]), epoch_log(20, &[(1, 0, 10), (2, 10, 20)])];
    assert_eq!(plan_election(None, logs), Some((1, vec![])));
}

#[test]
fn replaced_records_are_listed_as_lost_if_a_later_leader_may_have_committed_them() {
    let (cluster, id) = Cluster::with_three_brokers("1");
    let lost = |leader_epoch, unclean_epoch: Option<u32>, high_watermark| {
        let partition = Partition {
            leader_epoch: LeaderEpoch(leader_epoch),
            unclean_epoch: unclean_epoch.map(LeaderEpoch),
            ..cluster.partition(id)
        };
        let logs = [
            epoch_log(51, &[(1, 0, 86), (3, 86, 103)]),
            epoch_log(high_watermark, &[(1, 0, 55), (4, 55, 97)]),
        ];
        let plan = election::plan_unclean_election(&partition, &(0..).map(BrokerId).zip(logs).collect());
        Vec::from_iter(plan.expect("a plan").lost.iter().map(|lost| (lost.start.0, lost.end.0)))
    };
    assert_eq!(lost(8, None, 55), [(55, 103)]);
    assert_eq!(lost(8, None, 56), [], "a record of epoch 4 was committed");
    assert_eq!(lost(5, None, 55), [], "epoch 4 had the last leader");
    assert_eq!(lost(8, Some(4), 55), [], "an earlier election has given them up");
}

#[test]
fn committed_records_count_although_a_restored_leader_wrote_others_in_their_place() {
    let logs = || [epoch_log(10, &[(1, 0, 10), (3, 10, 12)]), epoch_log(500, &[(1, 0, 500)])];
    assert_eq!(plan_election(None, logs()), Some((1, vec![(10, 12)])));
    assert_eq!(plan_election(Some(3), logs()), Some((0, vec![])), "an earlier election has given them up");
}

/// A leader that ran on an older copy of its disk and committed nothing must not win with fewer records.
#[test]
fn a_tail_counts_if_its_high_watermark_has_passed_the_start_of_the_later_epoch() {
    let logs = |high_watermark| {
        [epoch_log(63, &[(1, 0, 74)]), epoch_log(high_watermark, &[(1, 0, 59), (7, 59, 69)])]
    };
    assert_eq!(plan_election(None, logs(54)), Some((0, vec![(59, 69)])));
    assert_eq!(
        plan_election(None, logs(69)),
        Some((1, vec![(59, 63)])),
        "a restored leader has committed more"
    );
}

#[test]
fn an_abandoned_epoch_replaces_no_tail_and_hides_no_other_epoch() {
    let restored = || epoch_log(54, &[(1, 0, 59), (7, 59, 69)]);

    let logs = [epoch_log(63, &[(1, 0, 64)]), epoch_log(60, &[(1, 0, 74)]), restored()];
    assert_eq!(plan_election(None, logs), Some((1, vec![(59, 69)])));

    let logs = [epoch_log(63, &[(1, 0, 100)]), epoch_log(63, &[(1, 0, 65), (5, 65, 80)]), restored()];
    assert_eq!(plan_election(None, logs), Some((1, vec![(59, 69)])));
}

#[test]
fn records_that_retention_deleted_elsewhere_do_not_count() {
    let trimmed = LogContents { start: Offset(900), ..epoch_log(1100, &[(1, 900, 1100)]) };
    assert_eq!(plan_election(None, [epoch_log(1000, &[(1, 0, 1000)]), trimmed]), Some((1, vec![])));
}

#[test]
fn a_partition_without_an_intact_record_can_continue_empty() {
    let plan = plan_election(None, [mark_damaged(epoch_log(3, &[])), mark_damaged(epoch_log(0, &[]))]);
    assert_eq!(plan, Some((0, vec![(0, 3)])));
    assert_eq!(plan_election(None, []), None);
}

/// Three brokers that are alive, with suspect replicas.
fn all_suspect_cluster(allows_unclean: bool) -> (Cluster, TopicPartition) {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    for broker in 0..3 {
        let registration = RegisterBroker { suspects: vec![id], ..cluster.registration(broker) };
        cluster.request(Request::RegisterBroker(registration));
    }
    cluster.set_topic_config("unclean.leader.election.enable", &allows_unclean.to_string());
    (0..3).for_each(|broker| cluster.unfence(broker));
    (cluster, id)
}

#[test]
fn a_topic_that_allows_unclean_elections_waits_until_suspect_logs_are_read() {
    let (cluster, id) = all_suspect_cluster(true);
    assert_eq!(cluster.partition(id).leader, None);
    assert_eq!(election::partitions_to_elect(cluster.image()), vec![id]);
    assert_eq!(election::partitions_to_elect(all_suspect_cluster(false).0.image()), []);
}

#[test]
fn election_plan_applies_only_in_the_leader_epoch_of_its_survey() {
    let (mut cluster, partition) = all_suspect_cluster(false);
    let epoch = cluster.partition(partition).leader_epoch;
    let elect = |leader, leader_epoch| {
        let request = Request::ElectReplica { partition, leader: BrokerId(leader), leader_epoch };
        Request::decode(&request.encode()).expect("a request")
    };
    assert_matches!(cluster.try_request(elect(2, LeaderEpoch(0))), Err(Refusal::LeaderEpoch { .. }));
    cluster.fence(1);
    assert_matches!(cluster.try_request(elect(1, epoch)), Err(Refusal::NobodyToLead { .. }));
    cluster.request(elect(2, epoch));
    let after = cluster.partition(partition);
    assert_eq!((after.leader, after.unclean_epoch), (Some(BrokerId(2)), Some(LeaderEpoch(epoch.0 + 1))));
    assert_matches!(cluster.try_request(elect(0, after.leader_epoch)), Err(Refusal::HasLeader { .. }));
}

#[test]
fn holes_are_given_up_only_if_every_in_sync_replica_has_some() {
    let (mut cluster, partition) = Cluster::with_three_brokers("2");
    let before = cluster.partition(partition);
    let log = |runs: &[(u64, u64)], end| {
        let run = |(from, to): &(u64, u64)| Run {
            leader_epoch: before.leader_epoch,
            offsets: Offset(*from)..Offset(*to),
        };
        let (runs, is_damaged) = (runs.iter().map(run).collect(), runs.len() > 1);
        LogContents { start: Offset::ZERO, high_watermark: Offset(end), runs, is_damaged }
    };
    // The replicas are read at different times, while records are appended.
    let mut logs = BTreeMap::from([
        (BrokerId(0), log(&[(0, 10), (30, 500)], 500)),
        (BrokerId(1), log(&[(0, 10), (20, 100)], 90)),
        (BrokerId(2), log(&[(0, 5), (20, 300)], 300)),
    ]);
    let plan = election::plan_giving_up_holes(&before, &logs).expect("all are damaged");
    assert_eq!(
        (plan.leader, plan.lost.first(), plan.lost.len()),
        (BrokerId(1), Some(&(Offset(10)..Offset(20))), 1)
    );
    logs.insert(BrokerId(2), log(&[(0, 300)], 300));
    assert_eq!(election::plan_giving_up_holes(&before, &logs), None);
    logs.remove(&BrokerId(2));
    assert_eq!(election::plan_giving_up_holes(&before, &logs), None);

    let elect = Request::ElectReplica { partition, leader: plan.leader, leader_epoch: before.leader_epoch };
    cluster.request(elect.clone());
    let after = cluster.partition(partition);
    assert_eq!((after.leader, after.unclean_epoch), (Some(plan.leader), Some(after.leader_epoch)));
    assert_matches!(cluster.try_request(elect), Err(Refusal::HasLeader { .. }));
}

#[test]
fn the_only_replica_is_elected_into_a_new_leader_epoch_each_time() {
    let (mut cluster, _) = Cluster::with_three_brokers("2");
    let partition = cluster.create_topic(CreateTopic { replicas: Some(1), ..small_topic("single") });
    for _ in 0..2 {
        let Partition { leader, leader_epoch, .. } = cluster.partition(partition);
        cluster.request(Request::ElectReplica { partition, leader: leader.expect("it leads"), leader_epoch });
        let after = cluster.partition(partition);
        assert_eq!((after.leader, after.unclean_epoch), (leader, Some(LeaderEpoch(leader_epoch.0 + 1))));
    }
}

/// Elects the suspect replica of broker 2, and returns the leader epoch in which the logs were read.
fn elect_suspect(cluster: &mut Cluster, partition: TopicPartition) -> LeaderEpoch {
    let leader_epoch = cluster.partition(partition).leader_epoch;
    cluster.request(Request::ElectReplica { partition, leader: BrokerId(2), leader_epoch });
    leader_epoch
}

/// Sends a broker's report of its own replica, and returns whether the replica is suspect afterwards.
fn report_own(
    cluster: &mut Cluster,
    partition: TopicPartition,
    broker: u32,
    found_in: Option<LeaderEpoch>,
) -> bool {
    let (broker, epoch) = (BrokerId(broker), cluster.broker_epoch(broker));
    let request = Request::ReportSuspect { broker, epoch, partition, leader_epoch: None, found_in };
    let result = cluster.try_request(Request::decode(&request.encode()).expect("a request"));
    assert_matches!(result, Ok(_) | Err(Refusal::LeaderEpoch { .. }));
    cluster.partition(partition).suspects.contains(&broker)
}

/// Reading the logs for an election can find damage, whose report arrives after the election.
#[test]
fn a_report_from_before_an_operators_election_does_not_undo_it() {
    let (mut cluster, id) = all_suspect_cluster(false);
    let read_in = elect_suspect(&mut cluster, id);
    let elected = cluster.partition(id);
    assert!(!report_own(&mut cluster, id, 2, Some(read_in)));
    assert_eq!(cluster.partition(id), elected);

    assert!(report_own(&mut cluster, id, 2, Some(elected.leader_epoch)), "this fault is new");
    assert_eq!(cluster.partition(id).leader, None);
}

#[test]
fn a_late_report_counts_unless_an_operators_election_covers_it() {
    let (mut cluster, id) = all_suspect_cluster(false);
    elect_suspect(&mut cluster, id);
    assert!(report_own(&mut cluster, id, 2, None), "the report names no epoch");

    let read_in = Some(elect_suspect(&mut cluster, id));
    cluster.change_in_sync(id, &[0, 1, 2]);
    assert!(report_own(&mut cluster, id, 1, read_in), "another replica was elected");
    cluster.fence(2);
    assert_eq!(cluster.partition(id).leader, Some(BrokerId(0)));
    assert!(report_own(&mut cluster, id, 0, read_in), "its election was clean");

    let (mut cluster, id) = all_suspect_cluster(true);
    let read_in = Some(elect_suspect(&mut cluster, id));
    assert!(report_own(&mut cluster, id, 2, read_in), "the election may have been automatic");
}
