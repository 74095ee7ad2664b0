//! Tests of brokers, elections and the ISR: each request's effect, and the invariants after any sequence.

mod acls;
mod archive;
mod copies;
mod deleted_topics;
mod doubtful_epochs;
mod election;
mod features;
mod frozen;
mod group_configs;
mod keys;
mod membership;
mod mirrors;
mod operators;
mod origins;
mod point_schedule;
mod quotas;
mod reassignments;
mod rebalance_plans;
mod recovery;
mod relieved;
mod restore;
mod rolling;
mod settings;
mod slow;
mod spreading;
mod standby;
mod throttles;
mod unclean;
mod users;

use std::collections::{BTreeMap, BTreeSet};

use quire_engine::SplitMix64;
use quire_engine::controller::brokers::usage::Usage;
use quire_engine::controller::image::{Acl, BrokerState, Partition, Role};
use quire_engine::controller::partitions::rebalance;
use quire_engine::controller::{
    AlterTopic, ChangeInSync, Controller, CreateTopic, Image, Level, Reassign, Record, Refusal,
    RegisterBroker, Request, Response,
};
use quire_engine::machine::ReplicatedMachine;
use quire_protocol::{BrokerId, ErrorCode, LeaderEpoch, PartitionIndex, Timestamp, TopicId, TopicPartition};

const NOW: Timestamp = Timestamp(1_000_000);

/// A controller, and every record that it has committed.
struct Cluster {
    controller: Controller,
    random: SplitMix64,
    log: Vec<Record>,
    starts: u8,
}

fn broker_ids(numbers: &[u32]) -> Vec<BrokerId> {
    numbers.iter().map(|number| BrokerId(*number)).collect()
}

impl Cluster {
    fn empty(seed: u64) -> Cluster {
        let (controller, random) = (Controller::new(), SplitMix64::new(seed));
        Cluster { controller, random, log: Vec::new(), starts: 0 }
    }

    /// Brokers 0 to 2, unfenced, each on a rack of its own, and one partition of three replicas led by broker 0.
    fn with_three_brokers(min_in_sync: &str) -> (Cluster, TopicPartition) {
        let mut cluster = Cluster::with_brokers(3, 1);
        let config = BTreeMap::from([("min.insync.replicas".to_owned(), min_in_sync.to_owned())]);
        let id = cluster.create_topic(CreateTopic { replicas: Some(3), config, ..small_topic("flights") });
        cluster
            .request(Request::Reassign(Reassign { partition: id, replicas: Some(broker_ids(&[0, 1, 2])) }));
        cluster.request(Request::ElectPreferred { partitions: vec![id] });
        (cluster, id)
    }

    /// This many unfenced brokers, each on a rack of its own.
    fn with_brokers(brokers: u32, seed: u64) -> Cluster {
        let mut cluster = Cluster::empty(seed);
        (0..brokers).for_each(|broker| cluster.start_broker(broker));
        cluster
    }

    /// Returns the cluster whose log has these records changed or left out, as an earlier release would have written it.
    fn with_rewritten_log(self, rewrite: impl FnMut(Record) -> Option<Record>) -> Cluster {
        let log = Vec::from_iter(self.log.into_iter().filter_map(rewrite));
        let mut controller = Controller::new();
        for record in &log {
            controller.apply(record).expect("the record fits");
        }
        Cluster { controller, log, ..self }
    }

    fn try_request(&mut self, request: Request) -> Result<Response, Refusal> {
        let decision = self.controller.decide(NOW, &mut self.random, request)?;
        for record in &decision.records {
            self.controller.apply(record).expect("decided records apply");
        }
        self.log.extend(decision.records);
        Ok(decision.response)
    }

    fn request(&mut self, request: Request) -> Response {
        self.try_request(request).expect("it can be done")
    }

    fn image(&self) -> &Image {
        self.controller.image()
    }

    fn create_topic(&mut self, topic: CreateTopic) -> TopicPartition {
        let Response::Topic(topic) = self.request(Request::CreateTopic(topic)) else { panic!("a topic") };
        TopicPartition { topic: topic.id, partition: PartitionIndex(0) }
    }

    fn registration(&mut self, broker: u32) -> RegisterBroker {
        self.starts += 1;
        RegisterBroker {
            cluster_id: "c-1".into(),
            broker: BrokerId(broker),
            host: "h".into(),
            port: 9440,
            rack: format!("rack-{broker}"),
            incarnation: [self.starts; 16],
            directory: [broker as u8 + 1; 16],
            level: Level::CURRENT,
            ..RegisterBroker::default()
        }
    }

    fn start_broker(&mut self, broker: u32) {
        let registration = self.registration(broker);
        self.request(Request::RegisterBroker(registration));
        self.unfence(broker);
    }

    fn broker_epoch(&self, broker: u32) -> u64 {
        self.image().broker(BrokerId(broker)).map_or(0, |broker| broker.epoch)
    }

    fn fence(&mut self, broker: u32) {
        let epoch = self.broker_epoch(broker);
        self.request(Request::FenceBroker { broker: BrokerId(broker), epoch });
    }

    fn unfence(&mut self, broker: u32) {
        let epoch = self.broker_epoch(broker);
        self.request(Request::UnfenceBroker { broker: BrokerId(broker), epoch });
    }

    fn drain(&mut self, broker: u32) -> Response {
        let epoch = self.broker_epoch(broker);
        self.request(Request::DrainBroker { broker: BrokerId(broker), epoch })
    }

    fn demote_broker(&mut self, broker: u32) {
        let epoch = self.broker_epoch(broker);
        self.request(Request::RelieveBroker { broker: BrokerId(broker), epoch });
    }

    /// Changes one setting of the topic "flights".
    fn set_topic_config(&mut self, key: &str, value: &str) {
        let (name, set_config) = ("flights".into(), BTreeMap::from([(key.into(), value.into())]));
        self.request(Request::AlterTopic(AlterTopic { name, set_config, ..AlterTopic::default() }));
    }

    fn partition(&self, id: TopicPartition) -> Partition {
        Partition::clone(self.image().partition(id).expect("it exists"))
    }

    fn isr_proposal(&self, id: TopicPartition, in_sync: &[u32]) -> ChangeInSync {
        let partition = self.partition(id);
        ChangeInSync {
            partition: id,
            leader: partition.leader.unwrap_or_default(),
            leader_epoch: partition.leader_epoch,
            partition_epoch: partition.partition_epoch,
            in_sync: in_sync.iter().map(|broker| (BrokerId(*broker), self.broker_epoch(*broker))).collect(),
            handover: None,
        }
    }

    fn change_in_sync(&mut self, id: TopicPartition, in_sync: &[u32]) {
        let proposal = self.isr_proposal(id, in_sync);
        self.request(Request::ChangeInSync(proposal));
    }

    #[track_caller]
    fn assert_state_ends(&self, id: TopicPartition, end: &str) {
        let shown = self.fmt_partition(id);
        assert!(shown.ends_with(end), "{shown}");
    }

    /// Formats a partition as `leader@epoch ISR (eligible)`, plus any reassignment or recovery.
    fn fmt_partition(&self, id: TopicPartition) -> String {
        let partition = self.partition(id);
        let list =
            |brokers: &[BrokerId]| brokers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let leader = partition.leader.map_or("-".to_owned(), |leader| leader.to_string());
        let (in_sync, eligible) = (list(&partition.in_sync), list(&partition.eligible));
        let mut shown = format!("{leader}@{} {in_sync} ({eligible})", partition.leader_epoch);
        if partition.is_reassigning() {
            let (adding, removing) = (list(&partition.adding), list(&partition.removing));
            shown += &format!(" of {} +{adding} -{removing}", list(&partition.replicas));
        }
        if partition.is_recovering {
            shown += " recovering";
        }
        shown
    }
}

fn small_topic(name: &str) -> CreateTopic {
    CreateTopic { name: name.into(), partitions: 1, ..CreateTopic::default() }
}

#[test]
fn leader_is_elected_from_the_isr_then_from_eligible_replicas() {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    let mut seen = vec![cluster.fmt_partition(id)];
    let mut step = |cluster: &mut Cluster, what: &dyn Fn(&mut Cluster)| {
        what(cluster);
        seen.push(cluster.fmt_partition(id));
    };
    step(&mut cluster, &|c| c.fence(0));
    step(&mut cluster, &|c| c.fence(1));
    step(&mut cluster, &|c| c.fence(2));
    // Broker 0 left while the ISR was still large enough, so it may lack commits and must not lead.
    step(&mut cluster, &|c| c.unfence(0));
    step(&mut cluster, &|c| c.unfence(1));
    step(&mut cluster, &|c| c.unfence(2));
    step(&mut cluster, &|c| c.change_in_sync(id, &[1, 0]));
    step(&mut cluster, &|c| c.change_in_sync(id, &[1, 0, 2]));
    let first = seen[0].split_once(' ').and_then(|(at, _)| at.split_once('@')).expect("as it is shown").1;
    let first: u32 = first.parse().expect("an epoch");
    let expected = [
        format!("0@{first} 0,1,2 ()"),
        format!("1@{} 1,2 ()", first + 1),
        format!("2@{} 2 (1)", first + 2),
        format!("-@{}  (1,2)", first + 3),
        format!("-@{}  (1,2)", first + 3),
        format!("1@{} 1 (2)", first + 4),
        format!("1@{} 1 (2)", first + 4),
        format!("1@{} 0,1 ()", first + 4),
        format!("1@{} 0,1,2 ()", first + 4),
    ];
    assert_eq!(seen, expected);
}

#[test]
fn election_waits_for_the_last_in_sync_replica() {
    // KIP-966: brokers 0 and 1 are down, 2 leads alone and loses power, and 0 and 1 return first. With min
    // ISR 1 broker 2 kept committing alone, so neither of them may lead.
    let (mut cluster, id) = Cluster::with_three_brokers("1");
    for broker in [0, 1, 2] {
        cluster.fence(broker);
    }
    for broker in [0, 1] {
        cluster.start_broker(broker);
    }
    assert!(cluster.fmt_partition(id).starts_with("-@"), "{}", cluster.fmt_partition(id));
    cluster.start_broker(2);
    assert!(cluster.fmt_partition(id).starts_with("2@"), "{}", cluster.fmt_partition(id));
    cluster.assert_state_ends(id, " 2 ()");
}

#[test]
fn suspect_replica_is_neither_in_sync_nor_eligible_until_it_catches_up() {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    cluster.fence(0);
    cluster.fence(1);
    // Broker 2 leads and 1 is eligible. Broker 1 restarts and reports its replica as suspect.
    let registration = RegisterBroker { suspects: vec![id], ..cluster.registration(1) };
    cluster.request(Request::RegisterBroker(registration));
    cluster.unfence(1);
    cluster.assert_state_ends(id, " 2 ()");
    cluster.fence(2);
    let shown = cluster.fmt_partition(id);
    assert!(shown.starts_with("-@"), "a suspect does not lead: {shown}");
    cluster.unfence(2);
    cluster.change_in_sync(id, &[2, 1]);

    // With a new data directory its replica is suspect, even without a report.
    let registration = RegisterBroker { directory: [99; 16], ..cluster.registration(1) };
    cluster.request(Request::RegisterBroker(registration));
    cluster.assert_state_ends(id, " 2 ()");
    cluster.unfence(1);
    cluster.change_in_sync(id, &[2, 1]);

    // A disk sync fails on the running leader.
    let epoch = cluster.broker_epoch(2);
    cluster.request(Request::ReportSuspect {
        broker: BrokerId(2),
        epoch,
        partition: id,
        leader_epoch: None,
        found_in: None,
    });
    assert!(cluster.fmt_partition(id).starts_with("1@"), "{}", cluster.fmt_partition(id));
    cluster.assert_state_ends(id, " 1 ()");
}

#[test]
fn sole_replica_leads_again_even_if_suspect() {
    let mut cluster = Cluster::with_brokers(1, 2);
    let id = cluster.create_topic(small_topic("flights"));
    let registration = RegisterBroker { suspects: vec![id], ..cluster.registration(0) };
    cluster.request(Request::RegisterBroker(registration));
    assert_eq!(cluster.fmt_partition(id), "-@2  (0)");
    cluster.unfence(0);
    assert_eq!(cluster.fmt_partition(id), "0@3 0 ()");
}

#[test]
fn stale_or_invalid_isr_change_is_rejected() {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    let good = cluster.isr_proposal(id, &[0, 1]);
    let code = |cluster: &mut Cluster, proposal: ChangeInSync| {
        cluster.try_request(Request::ChangeInSync(proposal)).map(|_| ()).map_err(|refusal| refusal.code())
    };
    let with = |change: &dyn Fn(&mut ChangeInSync)| {
        let mut proposal = good.clone();
        change(&mut proposal);
        proposal
    };
    let cases: [(ErrorCode, ChangeInSync); 9] = [
        (ErrorCode::NotLeader, with(&|p| p.leader = BrokerId(1))),
        (ErrorCode::FencedLeaderEpoch, with(&|p| p.leader_epoch = LeaderEpoch(p.leader_epoch.0 - 1))),
        (ErrorCode::FencedLeaderEpoch, with(&|p| p.leader_epoch = LeaderEpoch(p.leader_epoch.0 + 1))),
        (ErrorCode::PartitionChanged, with(&|p| p.partition_epoch -= 1)),
        (ErrorCode::PartitionChanged, with(&|p| p.partition_epoch += 1)),
        (ErrorCode::FencedBrokerEpoch, with(&|p| p.in_sync[1].1 += 1)),
        (ErrorCode::IneligibleReplica, with(&|p| p.in_sync.clear())),
        (ErrorCode::IneligibleReplica, with(&|p| p.in_sync[1] = p.in_sync[0])),
        (ErrorCode::IneligibleReplica, with(&|p| p.in_sync[1].0 = BrokerId(7))),
    ];
    for (expected, proposal) in cases {
        assert_eq!(code(&mut cluster, proposal.clone()), Err(expected), "{proposal:?}");
    }
    assert_eq!(code(&mut cluster, good.clone()), Ok(()));
    assert_eq!(code(&mut cluster, good), Err(ErrorCode::PartitionChanged), "it was taken once");

    cluster.fence(2);
    let proposal = cluster.isr_proposal(id, &[0, 1, 2]);
    assert_eq!(code(&mut cluster, proposal), Err(ErrorCode::IneligibleReplica), "2 is fenced");
    // Broker 2 has restarted since it fetched, so its earlier progress no longer counts.
    cluster.unfence(2);
    let before = cluster.isr_proposal(id, &[0, 1, 2]);
    cluster.start_broker(2);
    assert_eq!(code(&mut cluster, before), Err(ErrorCode::FencedBrokerEpoch));
}

#[test]
fn drain_moves_the_leaderships_that_other_replicas_can_take() {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    let single = cluster.create_topic(CreateTopic { replicas: Some(1), ..small_topic("single") });
    cluster.request(Request::Reassign(Reassign { partition: single, replicas: Some(broker_ids(&[0])) }));
    if cluster.partition(single).leader != Some(BrokerId(0)) {
        cluster.expand_isr_to_all(single);
    }
    assert_eq!(cluster.drain(0), Response::Draining { leaderships: 1 });
    assert!(cluster.fmt_partition(id).starts_with("1@"), "{}", cluster.fmt_partition(id));
    let shown = cluster.fmt_partition(id);
    assert!(shown.ends_with(" 0,1,2 ()"), "it stays in sync: {shown}");
    assert_eq!(cluster.partition(single).leader, Some(BrokerId(0)), "no other replica can lead");
    let created = cluster.create_topic(CreateTopic { replicas: Some(2), ..small_topic("later") });
    assert!(!cluster.partition(created).replicas.contains(&BrokerId(0)), "others are left");
    cluster.unfence(0);
    assert_eq!(cluster.image().broker(BrokerId(0)).map(|b| b.state), Some(BrokerState::Unfenced));
}

impl Cluster {
    fn expand_isr_to_all(&mut self, id: TopicPartition) {
        let replicas: Vec<u32> = self.partition(id).replicas.iter().map(|id| id.0).collect();
        self.change_in_sync(id, &replicas);
    }
}

#[test]
fn reassignment_grows_then_shrinks_and_can_be_cancelled() {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    for broker in [3, 4, 5] {
        cluster.start_broker(broker);
    }
    let reassign = |replicas: Option<&[u32]>| {
        Request::Reassign(Reassign { partition: id, replicas: replicas.map(broker_ids) })
    };
    cluster.request(reassign(Some(&[3, 4, 0])));
    cluster.assert_state_ends(id, " 0,1,2 () of 3,4,0,1,2 +3,4 -1,2");
    cluster.change_in_sync(id, &[0, 1, 2, 3]);
    assert!(cluster.partition(id).is_reassigning(), "broker 4 is not there yet");
    cluster.request(reassign(None));
    cluster.assert_state_ends(id, " 0,1,2 ()");

    cluster.request(reassign(Some(&[3, 4, 5])));
    cluster.change_in_sync(id, &[0, 1, 3, 4, 5]);
    assert_eq!(cluster.partition(id).replicas, broker_ids(&[3, 4, 5]), "broker 2 is not waited for: it goes");
    cluster.assert_state_ends(id, " 3,4,5 ()");
    assert_eq!(cluster.partition(id).leader, Some(BrokerId(3)));

    let refused = |cluster: &mut Cluster, replicas: &[u32]| {
        cluster.try_request(reassign(Some(replicas))).map(|_| ()).map_err(|refusal| refusal.code())
    };
    assert_eq!(refused(&mut cluster, &[]), Err(ErrorCode::InvalidReplicaCount));
    assert_eq!(refused(&mut cluster, &[3]), Err(ErrorCode::InvalidConfig), "min ISR is 2");
    assert_eq!(refused(&mut cluster, &[3, 3]), Err(ErrorCode::InvalidReplicaCount));
    assert_eq!(refused(&mut cluster, &[3, 9]), Err(ErrorCode::UnknownBroker));
}

/// A replica can move away, delete its log and return before its leader notices. Its old progress must not count.
#[test]
fn removing_a_replica_bumps_the_leader_epoch() {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    cluster.start_broker(3);
    let reassign = |replicas: &[u32]| {
        Request::Reassign(Reassign { partition: id, replicas: Some(broker_ids(replicas)) })
    };
    let led = |cluster: &Cluster| (cluster.partition(id).leader, cluster.partition(id).leader_epoch.0);
    let (leader, epoch) = led(&cluster);
    cluster.request(reassign(&[0, 1, 3]));
    assert_eq!(led(&cluster), (leader, epoch), "no replica is removed yet");
    cluster.change_in_sync(id, &[0, 1, 2, 3]);
    assert_eq!(cluster.partition(id).replicas, broker_ids(&[0, 1, 3]));
    assert_eq!(led(&cluster), (leader, epoch + 1), "the new epoch makes followers report again");
    cluster.request(reassign(&[1, 0, 3]));
    assert_eq!(led(&cluster), (leader, epoch + 1), "another order takes nothing away");
    // Cancelling a reassignment removes the replicas that it added.
    cluster.request(reassign(&[0, 1, 2]));
    cluster.request(Request::Reassign(Reassign { partition: id, replicas: None }));
    assert_eq!(led(&cluster), (leader, epoch + 2));
}

#[test]
fn lowering_min_isr_clears_the_eligible_replicas() {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    cluster.fence(2);
    cluster.fence(1);
    cluster.assert_state_ends(id, " 0 (1)");
    cluster.set_topic_config("min.insync.replicas", "1");
    let shown = cluster.fmt_partition(id);
    assert!(shown.ends_with(" 0 ()"), "broker 0 commits alone from here on: {shown}");
}

#[test]
fn registration_is_idempotent_and_a_stale_epoch_is_fenced() {
    let mut cluster = Cluster::empty(3);
    let registration = cluster.registration(0);
    for _ in 0..2 {
        let answer = cluster.request(Request::RegisterBroker(registration.clone()));
        assert_eq!(answer, Response::BrokerRegistered { epoch: 1 });
    }
    assert_eq!(cluster.log.len(), 3, "the cluster, its level, and the broker once");
    cluster.start_broker(0);
    let late = cluster.try_request(Request::UnfenceBroker { broker: BrokerId(0), epoch: 1 });
    assert_eq!(late.map_err(|refusal| refusal.code()), Err(ErrorCode::FencedBrokerEpoch));
    let epoch = cluster.broker_epoch(0);
    let ids =
        |cluster: &mut Cluster| cluster.request(Request::AllocateProducerIds { broker: BrokerId(0), epoch });
    assert_eq!(ids(&mut cluster), Response::ProducerIds { first: 1, count: 1000 });
    assert_eq!(ids(&mut cluster), Response::ProducerIds { first: 1001, count: 1000 });
}

#[test]
fn only_an_empty_broker_is_removed_and_it_cannot_register_again() {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    let remove = Request::RemoveBroker { broker: BrokerId(2) };
    let refused = cluster.try_request(remove.clone());
    assert_eq!(refused, Err(Refusal::BrokerInUse { broker: BrokerId(2), replicas: 1 }));
    cluster.start_broker(3);
    let without = BTreeSet::from([BrokerId(2)]);
    let plan = rebalance::plan(cluster.image(), &without, &Usage::default()).moves;
    assert_eq!(plan.len(), 1);
    assert!(plan[0].needs_data_copy() && plan[0].to == broker_ids(&[0, 1, 3]), "{plan:?}");
    cluster.request(Request::Reassign(Reassign { partition: id, replicas: Some(plan[0].to.clone()) }));
    cluster.change_in_sync(id, &[0, 1, 3]);
    cluster.request(remove.clone());
    cluster.request(remove);
    let registration = cluster.registration(2);
    let back = cluster.try_request(Request::RegisterBroker(registration));
    assert_eq!(back, Err(Refusal::BrokerRemoved { broker: BrokerId(2) }));
}

#[test]
fn join_token_is_single_use_and_expires() {
    let mut cluster = Cluster::with_brokers(1, 4);
    let issue =
        |hash, expires_at| Request::IssueToken { hash, expires_at: Timestamp(expires_at), issuer: None };
    let redeem = |hash, redeemer| Request::RedeemToken { hash, redeemer };
    cluster.request(issue([1; 32], NOW.0 + 1));
    let given = Response::TokenRedeemed { broker: BrokerId(1) };
    assert_eq!(cluster.request(redeem([1; 32], [7; 32])), given);
    assert_eq!(cluster.request(redeem([1; 32], [7; 32])), given, "its response may have been lost");
    assert_eq!(cluster.try_request(redeem([1; 32], [8; 32])), Err(Refusal::InvalidToken));
    assert_eq!(cluster.try_request(redeem([2; 32], [8; 32])), Err(Refusal::InvalidToken));
    assert_eq!(cluster.try_request(issue([3; 32], NOW.0)), Err(Refusal::TokenAge));
    cluster.request(issue([4; 32], NOW.0 + 1));
    assert_eq!(cluster.request(redeem([4; 32], [9; 32])), Response::TokenRedeemed { broker: BrokerId(2) });
}

#[test]
fn rebalance_evens_out_replicas_and_leaders_and_converges() {
    let mut cluster = Cluster::with_brokers(3, 6);
    for name in ["a", "b"] {
        cluster.create_topic(CreateTopic { partitions: 9, replicas: Some(2), ..small_topic(name) });
    }
    assert_eq!(rebalance::plan(cluster.image(), &BTreeSet::new(), &Usage::default()).moves, []);
    cluster.start_broker(3);
    let plan = rebalance::plan(cluster.image(), &BTreeSet::new(), &Usage::default()).moves;
    assert_eq!(plan.iter().filter(|m| m.needs_data_copy()).count(), 9, "36 replicas, four brokers");
    for planned in plan {
        let (partition, replicas) = (planned.partition, Some(planned.to));
        cluster.request(Request::Reassign(Reassign { partition, replicas }));
        if cluster.partition(partition).is_reassigning() {
            cluster.expand_isr_to_all(partition);
        }
    }
    assert_eq!(rebalance::plan(cluster.image(), &BTreeSet::new(), &Usage::default()).moves, []);
    assert_eq!(cluster.image().replica_counts().into_values().collect::<Vec<_>>(), [9; 4]);
    let mut preferred: BTreeMap<BrokerId, u32> = BTreeMap::new();
    for partition in cluster.image().topics().flat_map(|topic| &topic.partitions) {
        *preferred.entry(partition.replicas[0]).or_default() += 1;
    }
    let (most, least) = (preferred.values().max(), preferred.values().min());
    assert!(most.zip(least).is_some_and(|(most, least)| most - least <= 1), "{preferred:?}");
}

/// A model of how many commits each replica holds, which the controller does not see.
#[derive(Debug, Default)]
struct ReplicaLogsModel {
    committed: BTreeMap<TopicPartition, u64>,
    held: BTreeMap<(TopicPartition, BrokerId), u64>,
}

impl ReplicaLogsModel {
    fn commits_held(&self, id: TopicPartition, broker: BrokerId) -> u64 {
        self.held.get(&(id, broker)).copied().unwrap_or_default()
    }

    /// Commits on all ISR members, if there are enough.
    fn commit(&mut self, image: &Image, id: TopicPartition) {
        let Some(topic) = image.topic(id.topic) else { return };
        let Some(partition) = topic.partition(id.partition) else { return };
        if partition.in_sync.len() < topic.config.min_insync_replicas as usize {
            return;
        }
        let commits = self.committed.entry(id).or_default();
        *commits += 1;
        for member in &partition.in_sync {
            self.held.insert((id, *member), *commits);
        }
    }

    /// Gives a follower all commits, so that its leader may propose it.
    fn catch_up(&mut self, id: TopicPartition, broker: BrokerId) {
        let commits = self.committed.get(&id).copied().unwrap_or_default();
        self.held.insert((id, broker), commits);
    }

    fn lose_log(&mut self, id: TopicPartition, broker: BrokerId) {
        self.held.insert((id, broker), 0);
    }
}

/// A sequence of random requests, with the invariants checked after each.
struct RandomRun {
    cluster: Cluster,
    logs: ReplicaLogsModel,
    before: Image,
    random: SplitMix64,
    elections: u32,
    eligible_seen: u32,
    refusals: u32,
}

impl RandomRun {
    fn new(seed: u64) -> RandomRun {
        let (cluster, random) = (Cluster::empty(seed), SplitMix64::new(seed ^ 0xabcd));
        let (logs, before) = (ReplicaLogsModel::default(), Image::default());
        RandomRun { cluster, logs, before, random, elections: 0, eligible_seen: 0, refusals: 0 }
    }

    fn any_partition(&mut self) -> Option<TopicPartition> {
        let ids: Vec<_> = partitions(self.cluster.image()).map(|(id, _, _)| id).collect();
        (!ids.is_empty()).then(|| ids[self.random.below(ids.len() as u64) as usize])
    }

    fn random_brokers(&mut self, of: u64) -> Vec<BrokerId> {
        let count = 1 + self.random.below(3);
        let mut chosen: Vec<BrokerId> = Vec::new();
        for _ in 0..count {
            let broker = BrokerId(self.random.below(of) as u32);
            if !chosen.contains(&broker) {
                chosen.push(broker);
            }
        }
        chosen
    }

    fn step(&mut self) {
        let broker = self.random.below(5) as u32;
        // Occasionally use a stale broker epoch.
        let epoch = self.cluster.broker_epoch(broker).saturating_sub(u64::from(self.random.below(12) == 0));
        let id = BrokerId(broker);
        let request = match self.random.below(20) {
            0..=1 => self.registration(broker),
            2..=3 => Request::FenceBroker { broker: id, epoch },
            4..=7 => Request::UnfenceBroker { broker: id, epoch },
            8 if self.random.below(2) == 0 => Request::RelieveBroker { broker: id, epoch },
            8 if self.random.below(3) == 0 => Request::ReplaceUnreachable { broker: id, epoch },
            8 => Request::DrainBroker { broker: id, epoch },
            9 => self.random_create_topic(),
            10 => {
                let name = ["a", "b"][self.random.below(2) as usize].to_owned();
                if self.random.below(4) == 0 {
                    Request::DeleteTopic { name }
                } else {
                    self.random_alter_topic(name)
                }
            }
            11 => Request::ElectPreferred { partitions: Vec::new() },
            other => {
                let Some(partition) = self.any_partition() else { return };
                match other {
                    12..=13 => {
                        let replicas = self.random_brokers(5);
                        let replicas = (self.random.below(3) > 0).then_some(replicas);
                        Request::Reassign(Reassign { partition, replicas })
                    }
                    14 => {
                        if self.random.below(3) == 0 {
                            self.damage_replica(partition, id, epoch);
                        }
                        Request::ReportSuspect {
                            broker: id,
                            epoch,
                            partition,
                            leader_epoch: None,
                            found_in: None,
                        }
                    }
                    15 => return self.logs.commit(self.cluster.controller.image(), partition),
                    _ => self.random_isr_change(partition),
                }
            }
        };
        self.request(request);
    }

    /// Damages a replica, which reports itself as suspect.
    fn damage_replica(&mut self, partition: TopicPartition, broker: BrokerId, epoch: u64) {
        let is_only = self.cluster.partition(partition).replicas.len() == 1;
        if self.cluster.broker_epoch(broker.0) == epoch && !is_only {
            self.request(Request::ReportSuspect {
                broker,
                epoch,
                partition,
                leader_epoch: None,
                found_in: None,
            });
            self.logs.lose_log(partition, broker);
        }
    }

    fn registration(&mut self, broker: u32) -> Request {
        let mut registration = self.cluster.registration(broker);
        // Occasionally reuse an incarnation id, change the directory id, or report suspect replicas.
        if self.random.below(8) == 0 {
            registration.incarnation = [self.random.below(4) as u8 + 1; 16];
        }
        if self.random.below(10) == 0 {
            registration.directory = [100 + self.random.below(100) as u8; 16];
        }
        let held: Vec<_> = partitions(self.cluster.image())
            .filter(|(_, _, partition)| partition.replicas.contains(&BrokerId(broker)))
            .map(|(id, _, _)| id)
            .collect();
        registration.suspects = held.into_iter().filter(|_| self.random.below(5) == 0).collect();
        Request::RegisterBroker(registration)
    }

    fn random_create_topic(&mut self) -> Request {
        let name = ["a", "b"][self.random.below(2) as usize];
        let replicas = Some(1 + self.random.below(4) as u32);
        let partitions = 1 + self.random.below(3) as u32;
        Request::CreateTopic(CreateTopic { replicas, partitions, ..small_topic(name) })
    }

    fn random_alter_topic(&mut self, name: String) -> Request {
        let min = (1 + self.random.below(3)).to_string();
        let set_config = BTreeMap::from([("min.insync.replicas".to_owned(), min)]);
        Request::AlterTopic(AlterTopic { name, set_config, ..AlterTopic::default() })
    }

    /// Builds a random ISR change, occasionally with a stale partition epoch.
    fn random_isr_change(&mut self, id: TopicPartition) -> Request {
        let partition = self.cluster.partition(id);
        let mut in_sync = Vec::new();
        for replica in &partition.replicas {
            if Some(*replica) == partition.leader || self.random.below(3) > 0 {
                in_sync.push(replica.0);
            }
        }
        let mut proposal = self.cluster.isr_proposal(id, &in_sync);
        proposal.partition_epoch -= u32::from(self.random.below(10) == 0);
        proposal.leader_epoch.0 -= u32::from(self.random.below(10) == 0);
        Request::ChangeInSync(proposal)
    }

    fn request(&mut self, request: Request) {
        let sent = Request::decode(&request.encode());
        assert_eq!(sent.as_ref(), Ok(&request), "a request survives being sent");
        let proposed = match &request {
            Request::ChangeInSync(proposal) => Some(proposal.clone()),
            _ => None,
        };
        self.model_restart_loss(&request);
        match self.cluster.try_request(request) {
            Ok(response) => {
                assert_eq!(Response::decode(&response.encode()), Ok(response), "so does a response");
                for (member, _) in proposed.iter().flat_map(|proposal| &proposal.in_sync) {
                    self.logs.catch_up(proposed.as_ref().expect("it is one").partition, *member);
                }
            }
            Err(refusal) => {
                self.refusals += 1;
                let back = Refusal::decode(&refusal.encode()).expect("a refusal is sent");
                assert_eq!((back.code(), back.to_string()), (refusal.code(), refusal.to_string()));
            }
        }
        self.check_invariants();
    }

    fn model_restart_loss(&mut self, request: &Request) {
        let Request::RegisterBroker(registration) = request else { return };
        let known = self.cluster.image().broker(registration.broker);
        if known.is_some_and(|known| known.incarnation == registration.incarnation) {
            return;
        }
        let has_new_directory = known.is_some_and(|known| known.directory != registration.directory);
        let lost: Vec<_> = partitions(self.cluster.image())
            .filter(|(id, _, partition)| {
                partition.replicas.len() > 1 && (has_new_directory || registration.suspects.contains(id))
            })
            .map(|(id, _, _)| id)
            .collect();
        for id in lost {
            self.logs.lose_log(id, registration.broker);
        }
    }

    fn check_invariants(&mut self) {
        let image = self.cluster.controller.image().clone();
        for (id, min, partition) in partitions(&image) {
            check_partition(&image, min, partition);
            let committed = self.logs.committed.get(&id).copied().unwrap_or_default();
            for member in partition.in_sync.iter().chain(&partition.eligible) {
                let is_only = partition.replicas.len() == 1;
                assert!(
                    is_only || self.logs.commits_held(id, *member) == committed,
                    "broker {member} may lead and lacks what was committed: {partition:?}"
                );
            }
            self.eligible_seen += u32::from(!partition.eligible.is_empty());
            if let Some(before) = self.before.partition(id) {
                check_step(before, partition);
                self.elections += u32::from(before.leader != partition.leader);
            }
        }
        self.before = Image::clone(&image);
    }
}

fn partitions(image: &Image) -> impl Iterator<Item = (TopicPartition, usize, &Partition)> {
    image.topics().flat_map(|topic| {
        let min = topic.config.min_insync_replicas as usize;
        topic.partitions.iter().map(move |partition| {
            (TopicPartition { topic: topic.id, partition: partition.index }, min, &**partition)
        })
    })
}

fn check_partition(image: &Image, min: usize, partition: &Partition) {
    let Partition { replicas, leader, in_sync, eligible, adding, removing, .. } = partition;
    let distinct: BTreeSet<_> = replicas.iter().collect();
    assert_eq!(distinct.len(), replicas.len(), "replicas are distinct: {partition:?}");
    for part in [in_sync, eligible] {
        let order: Vec<_> = replicas.iter().filter(|id| part.contains(id)).copied().collect();
        assert_eq!(*part, order, "a part of the replicas, in their order: {partition:?}");
    }
    assert!(in_sync.iter().all(|id| !eligible.contains(id)), "disjoint: {partition:?}");
    assert!(in_sync.iter().all(|id| image.is_active(*id)), "no fenced broker is in sync: {partition:?}");
    assert!(
        in_sync.len() < min || eligible.is_empty(),
        "no replica is eligible while the ISR is large enough: {partition:?}"
    );
    assert_eq!(leader.is_none(), in_sync.is_empty(), "an in-sync replica can lead: {partition:?}");
    assert!(leader.is_none_or(|leader| in_sync.contains(&leader)), "the leader is in sync: {partition:?}");
    assert!(adding.iter().chain(removing).all(|id| replicas.contains(id)), "{partition:?}");
    assert!(adding.iter().all(|id| !removing.contains(id)), "{partition:?}");
    assert_eq!(partition.original.is_empty(), !partition.is_reassigning(), "{partition:?}");
    let is_done = partition.target_replicas().all(|id| in_sync.contains(&id));
    assert!(
        !partition.is_reassigning() || !is_done,
        "a reassignment completes as soon as it can: {partition:?}"
    );
}

fn check_step(before: &Partition, after: &Partition) {
    if before.leader == after.leader {
        assert!(after.leader_epoch >= before.leader_epoch, "{before:?} {after:?}");
    } else {
        assert!(after.leader_epoch > before.leader_epoch, "a leadership of its own: {before:?} {after:?}");
    }
    let is_same = before.partition_epoch == after.partition_epoch;
    assert!(
        after.partition_epoch >= before.partition_epoch && is_same == (before == after),
        "{before:?} {after:?}"
    );
}

#[test]
fn in_sync_and_eligible_replicas_hold_every_commit_under_random_requests() {
    let (mut elections, mut eligible, mut refusals) = (0, 0, 0);
    for seed in 0..400 {
        let mut run = RandomRun::new(seed);
        for _ in 0..150 {
            run.step();
        }
        (elections, eligible) = (elections + run.elections, eligible + run.eligible_seen);
        refusals += run.refusals;
        check_replay(&run.cluster, seed);
    }
    assert!(elections > 2_500 && eligible > 4_000 && refusals > 4_000, "{elections} {eligible} {refusals}");
}

/// Checks that replaying the encoded log, and a snapshot plus the rest of the log, give the same image.
fn check_replay(cluster: &Cluster, seed: u64) {
    let split = (seed as usize * 7) % (cluster.log.len() + 1);
    let mut image = Image::default();
    let apply = |image: &mut Image, records: &[Record]| {
        for record in records {
            let stored = Record::decode(&record.encode()).expect("it was encoded here");
            assert_eq!(stored, *record);
            image.apply(&stored).expect("it fitted before");
        }
    };
    apply(&mut image, &cluster.log[..split]);
    let bytes = image.encode_snapshot();
    let mut restored = Image::decode_snapshot(&bytes).expect("it was encoded here");
    assert_eq!(restored, image, "seed {seed}");
    assert_eq!(restored.encode_snapshot(), bytes, "one image, one encoding");
    apply(&mut restored, &cluster.log[split..]);
    assert_eq!(restored, *cluster.image(), "seed {seed}");
}

#[test]
fn malformed_requests_fail_to_decode() {
    assert!(Request::decode(&[]).is_err());
    assert!(Request::decode(&[0xff; 20]).is_err());
    assert!(Response::decode(&[]).is_err());
    let partition = TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) };
    let stray = Request::Reassign(Reassign { partition, replicas: None });
    assert_eq!(Request::decode(&stray.encode()), Ok(stray));
}
