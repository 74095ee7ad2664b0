//! `quire topic alter`: changes a topic's settings, partition count or replication factor.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use quire_client::{
    BrokerId, BrokerState, BrokerStatus, Client, Error, PartitionDescription, PartitionIndex, TopicAlteration,
};
use quire_command::connect;
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::output::{self, Palette};
use quire_protocol::topic_config::KEY_INDEX;

use super::{TopicJson, headline, parse_key_value, setting_of};

const MIN_IN_SYNC: &str = "min.insync.replicas";
/// From this replication factor on, `min.insync.replicas` becomes 2, as for new topics.
const MIN_IN_SYNC_FROM_REPLICAS: usize = 3;
/// How often to check whether new replicas are in sync.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Changes to a topic.
#[derive(Debug, Args)]
#[group(id = "change", required = true, multiple = true, args = ["partitions", "replicas", "config", "unset"])]
pub struct AlterArgs {
    /// Its name
    topic: String,
    /// Grow to this many partitions; keys map to other partitions from then on
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    partitions: Option<u32>,
    /// Replicas of each partition; waits until new replicas have all records
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    #[arg(alias = "replication-factor")]
    replicas: Option<u32>,
    /// A setting to change; may be repeated
    #[arg(short, long, alias = "add-config", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    config: Vec<(String, String)>,
    /// A setting to return to its default; may be repeated
    #[arg(long, alias = "delete-config", value_name = "KEY")]
    unset: Vec<String>,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(client: &Client, args: &AlterArgs) -> Result<(), Failure> {
    let mut alteration = TopicAlteration::new(&args.topic);
    if let Some(partitions) = args.partitions {
        alteration = alteration.partitions(partitions);
    }
    for (key, value) in &args.config {
        alteration = alteration.set(key, value);
    }
    for key in &args.unset {
        alteration = alteration.unset(key);
    }
    let has_settings = args.partitions.is_some() || !args.config.is_empty() || !args.unset.is_empty();
    let about = |error| connect::topic_failure(&args.topic, error);
    if has_settings {
        client.admin().alter_topic(alteration).await.map_err(about)?;
    }
    if let Some(replicas) = args.replicas {
        set_replicas(client, args, replicas as usize).await?;
    }
    let altered = client.admin().describe_topic(&args.topic).await.map_err(about)?;
    let sets_key_index = args.config.iter().any(|(key, _)| key == KEY_INDEX);
    if sets_key_index && setting_of(&altered, KEY_INDEX) == "true" && altered.partitions.len() > 1 {
        output::note(
            "a key is looked up in one partition: its records from before partitions were added may not be found",
        );
    }
    if args.output.json {
        return output::print_json(&TopicJson::from(&altered));
    }
    output::print(&format!("altered {}\n", headline(&altered, Palette::stdout())))
}

/// Sets the replication factor of every partition, and waits until the replicas are in sync.
async fn set_replicas(client: &Client, args: &AlterArgs, wanted: usize) -> Result<(), Failure> {
    let (admin, about) = (client.admin(), |error| connect::topic_failure(&args.topic, error));
    let topic = admin.describe_topic_metadata(&args.topic).await.map_err(about)?;
    let brokers = admin.cluster_status().await?.brokers;
    if wanted > brokers.len() {
        let why = format!("{wanted} replicas need {wanted} brokers, and the cluster has {}", brokers.len());
        return Err(Failure::failed(why).hint("let more brokers join: quire cluster token"));
    }
    let min_in_sync: usize = setting_of(&topic, MIN_IN_SYNC).parse().unwrap_or(1);
    if min_in_sync > wanted {
        set_min_in_sync(client, args, wanted).await?;
    }
    let mut placement = Placement::new(&brokers);
    let mut changed = BTreeSet::new();
    for partition in &topic.partitions {
        let (before, after) = (target_replicas(partition), placement.choose_replicas(partition, wanted));
        if before != after {
            admin.reassign(&args.topic, partition.partition, Some(&after)).await.map_err(about)?;
            changed.insert(partition.partition);
        }
    }
    if !changed.is_empty() {
        output::note(
            "waiting until all replicas have all records; if this is interrupted, they are copied anyway",
        );
        wait_in_sync(client, &args.topic, &changed, wanted).await.map_err(about)?;
    }
    // Raise the minimum only now, or appends would wait for replicas that are still copying.
    let is_default = !topic.overrides.contains_key(MIN_IN_SYNC);
    if wanted >= MIN_IN_SYNC_FROM_REPLICAS && min_in_sync == 1 && is_default {
        set_min_in_sync(client, args, 2).await?;
    }
    Ok(())
}

async fn set_min_in_sync(client: &Client, args: &AlterArgs, replicas: usize) -> Result<(), Failure> {
    let alteration = TopicAlteration::new(&args.topic);
    let alteration = match replicas {
        // Unset it, so that adding replicas later raises it again.
        1 => alteration.unset(MIN_IN_SYNC),
        _ => alteration.set(MIN_IN_SYNC, replicas.to_string()),
    };
    client.admin().alter_topic(alteration).await?;
    output::note(&format!("{MIN_IN_SYNC} is {replicas} now"));
    Ok(())
}

/// Waits until the reassignments finish. Stale metadata shows none, so this also checks the replica count.
async fn wait_in_sync(
    client: &Client,
    topic: &str,
    changed: &BTreeSet<PartitionIndex>,
    wanted: usize,
) -> Result<(), Error> {
    let is_done = |partition: &PartitionDescription| {
        let is_known = partition.replicas.len() == wanted || !changed.contains(&partition.partition);
        is_known && !is_moving(partition)
    };
    loop {
        match client.admin().describe_topic_metadata(topic).await {
            Ok(topic) if topic.partitions.iter().all(is_done) => return Ok(()),
            Err(error) if !error.is_retriable() => return Err(error),
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

fn is_moving(partition: &PartitionDescription) -> bool {
    !partition.adding_replicas.is_empty() || !partition.removing_replicas.is_empty()
}

/// Returns the replicas that a partition will have after its current reassignment.
fn target_replicas(partition: &PartitionDescription) -> Vec<BrokerId> {
    let stays = |id: &&BrokerId| !partition.removing_replicas.contains(id);
    partition.replicas.iter().filter(stays).copied().collect()
}

/// Places replicas as the controller does: prefers unfenced brokers, then distinct racks, then low load.
struct Placement<'a> {
    brokers: &'a [BrokerStatus],
    loads: BTreeMap<BrokerId, u32>,
}

impl<'a> Placement<'a> {
    fn new(brokers: &'a [BrokerStatus]) -> Placement<'a> {
        let loads = brokers.iter().map(|status| (status.broker.id, status.replicas)).collect();
        Placement { brokers, loads }
    }

    /// Chooses `wanted` replicas, keeping the leader and as many current replicas as possible.
    fn choose_replicas(&mut self, partition: &PartitionDescription, wanted: usize) -> Vec<BrokerId> {
        let mut chosen = target_replicas(partition);
        while chosen.len() > wanted {
            let spare = (0..chosen.len()).filter(|at| Some(chosen[*at]) != partition.leader);
            let Some(worst) = spare.max_by_key(|at| self.cost(&chosen, chosen[*at])) else { break };
            self.loads.entry(chosen.remove(worst)).and_modify(|load| *load = load.saturating_sub(1));
        }
        while chosen.len() < wanted {
            let free = self.brokers.iter().map(|status| status.broker.id).filter(|id| !chosen.contains(id));
            let Some(best) = free.min_by_key(|id| self.cost(&chosen, *id)) else { break };
            self.loads.entry(best).and_modify(|load| *load += 1);
            chosen.push(best);
        }
        chosen
    }

    /// Ranks a broker as a host for another replica. Tuples compare in order, and lower is better.
    fn cost(&self, chosen: &[BrokerId], id: BrokerId) -> (u8, usize, u32, BrokerId) {
        let status = |id: BrokerId| self.brokers.iter().find(|status| status.broker.id == id);
        let state = match status(id).map(|status| status.state) {
            Some(BrokerState::Unfenced) => 0,
            Some(BrokerState::Draining) => 1,
            Some(BrokerState::Fenced) | None => 2,
        };
        let rack = |id| status(id).and_then(|status| status.broker.rack.clone());
        let on_rack = chosen.iter().filter(|other| **other != id && rack(**other) == rack(id)).count();
        (state, on_rack, self.loads.get(&id).copied().unwrap_or(0), id)
    }
}

#[cfg(test)]
mod tests {
    use quire_client::Broker;

    use super::*;

    fn broker(id: u32, rack: &str, replicas: u32) -> BrokerStatus {
        BrokerStatus {
            broker: Broker { id: BrokerId(id), host: "h".into(), port: 1, rack: Some(rack.into()) },
            epoch: 1,
            state: BrokerState::Unfenced,
            leads: 0,
            preferred: 0,
            replicas,
            in_sync: replicas,
        }
    }

    fn partition_on(replicas: &[u32], leader: u32) -> PartitionDescription {
        let partition = super::super::tests::topic().partitions.remove(0);
        let replicas: Vec<_> = replicas.iter().map(|id| BrokerId(*id)).collect();
        let in_sync_replicas = replicas.clone();
        PartitionDescription { leader: Some(BrokerId(leader)), replicas, in_sync_replicas, ..partition }
    }

    fn chosen_replicas(
        placement: &mut Placement<'_>,
        partition: &PartitionDescription,
        wanted: usize,
    ) -> Vec<u32> {
        placement.choose_replicas(partition, wanted).into_iter().map(|id| id.0).collect()
    }

    #[test]
    fn new_replicas_go_to_other_racks_and_then_to_the_least_loaded() {
        let brokers = [broker(1, "a", 1), broker(2, "a", 0), broker(3, "b", 5), broker(4, "b", 4)];
        let mut placement = Placement::new(&brokers);
        assert_eq!(chosen_replicas(&mut placement, &partition_on(&[1], 1), 3), [1, 4, 2]);
        // Broker 4 now has as many replicas as broker 3.
        assert_eq!(chosen_replicas(&mut placement, &partition_on(&[1], 1), 2), [1, 3]);
        let fenced = BrokerStatus { state: BrokerState::Fenced, ..broker(2, "b", 0) };
        let down = [broker(1, "a", 1), fenced, broker(3, "a", 9)];
        assert_eq!(chosen_replicas(&mut Placement::new(&down), &partition_on(&[1], 1), 2), [1, 3]);
    }

    #[test]
    fn the_leader_stays_when_replicas_go() {
        let brokers = [broker(1, "a", 9), broker(2, "a", 1), broker(3, "b", 2)];
        assert_eq!(chosen_replicas(&mut Placement::new(&brokers), &partition_on(&[1, 2, 3], 1), 2), [1, 3]);
        assert_eq!(chosen_replicas(&mut Placement::new(&brokers), &partition_on(&[1, 2, 3], 1), 1), [1]);
    }
}
