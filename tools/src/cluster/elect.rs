//! `quire cluster elect`: leaders for all partitions that have none, after a cluster was restored from copies.
//!
//! Copies that were made one after the other end at different offsets. A replica never follows a leader that lacks records which it
//! knows to be committed, so that after a restore some partitions may have no leader until a person decides.

use clap::Args;
use quire_client::{BrokerState, Client, PartitionIndex};
use quire_protocol::ErrorCode;
use serde::Serialize;

use crate::failure::Failure;
use crate::flags::JsonArg;
use crate::output::{self, counted};
use crate::question;

/// Whether to ask, and how to answer.
#[derive(Debug, Args)]
#[command(after_help = "\
Use it after a cluster was restored from copies that were made one after the other. All brokers must serve. Of each partition
without a leader, a replica leads that no other one reported to lack records; records that only other replicas have are lost.

'quire topic elect TOPIC --unclean PARTITION' does the same for one partition.")]
pub struct ElectArgs {
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    output: JsonArg,
}

/// Elects a leader for each partition that has none.
pub(super) async fn run(client: &Client, args: &ElectArgs) -> Result<(), Failure> {
    let status = client.admin().cluster_status().await?;
    if let Some(away) = status.brokers.iter().find(|broker| broker.state == BrokerState::Fenced) {
        return Err(Failure::failed(format!(
            "no leader was elected: broker {} does not serve",
            away.broker.id
        ))
        .hint("start it first: its replicas may hold records that the others lack"));
    }
    let offline = offline(client).await?;
    let count = counted(offline.len() as u64, "partition");
    let question = format!("elect leaders for {count}, and lose what they lack?");
    if !offline.is_empty() && !args.yes {
        question::agree(&question, "no leader was elected")?;
    }
    for (topic, partition) in &offline {
        match client.admin().elect_unclean_leader(topic, *partition).await {
            // It has got a leader meanwhile.
            Err(error) if error.code() == Some(ErrorCode::NotPossible) => {}
            elected => elected?,
        }
        if args.output.json {
            output::print_json(&ElectedJson { topic, partition: partition.0 })?;
        }
    }
    match (args.output.json, offline.is_empty()) {
        (true, _) => Ok(()),
        (false, true) => output::print("every partition has a leader\n"),
        (false, false) => output::print(&format!("elected leaders for {count}\n")),
    }
}

async fn offline(client: &Client) -> Result<Vec<(String, PartitionIndex)>, Failure> {
    let mut offline = Vec::new();
    for topic in client.admin().list_topics().await? {
        let found = client.admin().describe_topic_metadata(&topic.name).await?;
        let without_leader = found.partitions.iter().filter(|partition| partition.leader.is_none());
        offline.extend(without_leader.map(|partition| (topic.name.clone(), partition.partition)));
    }
    Ok(offline)
}

#[derive(Serialize)]
struct ElectedJson<'a> {
    topic: &'a str,
    partition: u32,
}
