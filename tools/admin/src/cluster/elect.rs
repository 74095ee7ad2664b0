//! `quire cluster elect`: unclean elections for all leaderless partitions, after damage or a restore.
//!
//! A replica never follows a leader that lacks committed records, and a damaged replica never leads. A
//! partition can therefore stay leaderless until an operator accepts the loss.

use clap::Args;
use futures_util::{StreamExt, stream};
use quire_client::{BrokerState, Client, PartitionIndex};
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::output::{self, Palette, counted};
use quire_protocol::ErrorCode;
use serde::Serialize;

use crate::election::{Election, ElectionJson};
use crate::question;

const PLANS_AT_ONCE: usize = 8;

/// Whether to ask, and how to answer.
#[derive(Debug, Args)]
#[command(after_help = "\
Use it when all replicas of a partition are damaged or suspect, or after a cluster was restored from copies. All brokers must
serve, except those of --without. They read the logs of each partition without a leader, and the replica with the most intact
records is elected. The command shows what each replica holds and what would be lost before it asks.

'quire topic elect TOPIC --unclean PARTITION' does the same for one partition.")]
pub struct ElectArgs {
    /// Give up the records that only this broker has, because its disk is lost; may be repeated
    #[arg(long, value_name = "BROKER")]
    without: Vec<u32>,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    /// Only show what would be elected and lost
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: JsonArg,
}

/// Elects a leader for each partition that has none.
pub(super) async fn run(client: &Client, args: &ElectArgs) -> Result<(), Failure> {
    let status = client.admin().cluster_status().await?;
    if let Some(away) = status
        .brokers
        .iter()
        .find(|it| it.state == BrokerState::Fenced && !args.without.contains(&it.broker.id.0))
    {
        return Err(Failure::failed(format!(
            "no leader was elected: broker {} does not serve",
            away.broker.id
        ))
        .hint("start it first: its replicas may hold records that the others lack")
        .hint(format!("only if its disk is lost, add --without {}", away.broker.id)));
    }
    let (elections, impossible) = plan_elections(client).await?;
    let count = counted(elections.len() as u64, "partition");
    for election in &elections {
        match (args.dry_run, args.output.json) {
            (true, true) => print_json(election)?,
            (true, false) => output::print(&election.describe(Palette::stdout()))?,
            (false, _) => output::note(election.describe(Palette::stderr()).trim_end()),
        }
    }
    if !args.dry_run && !elections.is_empty() {
        if !args.yes {
            question::require_confirmation(
                &format!("elect leaders for {count}, and lose what they lack?"),
                "no leader was elected",
            )?;
        }
        for election in &elections {
            match election.execute(client).await {
                // The partition has gained a leader meanwhile.
                Err(error) if error.code() == Some(ErrorCode::NotPossible) => {}
                elected => elected?,
            }
            if args.output.json {
                print_json(election)?;
            }
        }
        if !args.output.json {
            output::print(&format!("elected leaders for {count}\n"))?;
        }
    }
    match impossible {
        Some(error) => Err(error.into()),
        None if elections.is_empty() && !args.output.json => output::print("every partition has a leader\n"),
        None => Ok(()),
    }
}

/// Returns the possible elections, and the error of the first impossible one.
async fn plan_elections(client: &Client) -> Result<(Vec<Election>, Option<quire_client::Error>), Failure> {
    let offline = offline_partitions(client).await?;
    if !offline.is_empty() {
        output::note(&format!("reading the logs of {}", counted(offline.len() as u64, "partition")));
    }
    let planned = stream::iter(offline)
        .map(|(topic, partition)| async move { Election::plan(client, &topic, partition).await });
    let (mut elections, mut impossible) = (Vec::new(), None);
    for planned in planned.buffered(PLANS_AT_ONCE).collect::<Vec<_>>().await {
        match planned {
            Ok(election) => elections.push(election),
            // The partition has gained a leader meanwhile.
            Err(error) if error.code() == Some(ErrorCode::NotPossible) => {}
            Err(error) if error.code() == Some(ErrorCode::NotEnoughReplicas) => {
                _ = impossible.get_or_insert(error)
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok((elections, impossible))
}

async fn offline_partitions(client: &Client) -> Result<Vec<(String, PartitionIndex)>, Failure> {
    let mut offline = Vec::new();
    for topic in client.admin().list_topics().await? {
        let found = client.admin().describe_topic_metadata(&topic.name).await?;
        let without_leader = found.partitions.iter().filter(|partition| partition.leader.is_none());
        offline.extend(without_leader.map(|partition| (topic.name.clone(), partition.partition)));
    }
    Ok(offline)
}

fn print_json(election: &Election) -> Result<(), Failure> {
    output::print_json(&ElectedJson {
        topic: &election.topic,
        partition: election.partition.0,
        election: election.json(),
    })
}

#[derive(Serialize)]
struct ElectedJson<'a> {
    topic: &'a str,
    partition: u32,
    #[serde(flatten)]
    election: ElectionJson<'a>,
}
