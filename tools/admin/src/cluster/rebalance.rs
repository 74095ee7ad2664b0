//! `quire cluster rebalance`: plans an even spread of replicas and leaders, and runs a few moves at a time.

use std::time::{Duration, Instant};

use clap::Args;
use quire_client::{BrokerId, BrokerLoad, Client, PartitionMove, RebalancePlan};
use quire_command::cluster::rebalance::{self, Execution};
use quire_command::failure::Failure;
use quire_command::flags::{JsonArg, parse_bytes};
use quire_command::output::{self, Align, Palette, Table, thousands};
use serde_json::{Value, json};

use crate::json::brokers_json;

const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// How to rebalance.
#[derive(Debug, Args)]
#[command(after_help = "\
Without --execute it only shows the plan. With it, --at-once bounds how many partitions are copied at the same time: how
much disk and network other work can lose at any moment. A single copy runs as fast as disks and network let it, or as the
topic lets it: 'quire topic alter TOPIC --config catch.up.bytes.per.second=50000000' counts from then on, also for copies
under way. --pace adds pauses between copies, so that it bounds the average over the whole rebalancing.
Interrupted, it leaves what is under way to finish, and begins nothing more; run it again for the rest.")]
pub struct RebalanceArgs {
    /// Leave nothing on this broker, and give it no new replicas until another rebalance; may be repeated
    #[arg(long, value_name = "BROKER")]
    without: Vec<u32>,
    /// Carry the plan out, and wait until it is done
    #[arg(long)]
    execute: bool,
    /// Partitions whose records are copied at the same time
    #[arg(long, value_name = "N", default_value_t = rebalance::AT_ONCE_DEFAULT, value_parser = clap::value_parser!(u32).range(1..))]
    at_once: u32,
    /// Bytes copied a second on average, e.g. 50MB, by pauses between copies [default: no pauses]
    #[arg(long, value_name = "BYTES", requires = "execute", value_parser = parse_bytes)]
    pace: Option<u64>,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(client: &Client, args: &RebalanceArgs) -> Result<(), Failure> {
    let without: Vec<_> = args.without.iter().map(|id| BrokerId(*id)).collect();
    let RebalancePlan { moves: plan, loads, .. } = match args.execute {
        true => client.admin().begin_rebalance(&without).await?,
        false => client.admin().plan_rebalance_with_loads(&without).await?,
    };
    if args.output.json {
        plan.iter().try_for_each(|planned| output::print_json(&move_json(planned)))?;
    } else if plan.is_empty() {
        output::print("balanced: nothing to move\n")?;
    } else {
        output::print(&format_plan(&plan, Palette::stdout()))?;
        output::print(&format_loads(&loads, Palette::stdout()))?;
    }
    for warning in rebalance::list_warnings(client, &plan, &without).await? {
        output::note(&format!("{} {warning}", Palette::stderr().warning("warning:")));
    }
    if args.execute {
        return run_moves(client, &plan, &without, args).await;
    }
    if !plan.is_empty() {
        output::note("nothing moved yet   to do it: the same command with --execute");
    }
    Ok(())
}

async fn run_moves(
    client: &Client,
    plan: &[PartitionMove],
    without: &[BrokerId],
    args: &RebalanceArgs,
) -> Result<(), Failure> {
    let mut execution = Execution::new(plan, args.at_once, args.pace);
    let mut reported_at = Instant::now();
    while let Some(completed) = execution.advance(client).await? {
        completed.iter().for_each(|line| output::note(line));
        if reported_at.elapsed() >= REPORT_INTERVAL {
            reported_at = Instant::now();
            execution.progress_lines().iter().for_each(|line| output::note(line));
        }
    }
    execution.finish(client, without).await?.iter().for_each(|line| output::note(line));
    Ok(())
}

fn format_plan(plan: &[PartitionMove], palette: Palette) -> String {
    let mut table = Table::new(&[
        ("TOPIC", Align::Left),
        ("PART", Align::Right),
        ("REPLICAS", Align::Left),
        ("TO", Align::Left),
    ]);
    for planned in plan {
        let (from, what) = (output::list(&planned.from), rebalance::describe_target(planned));
        table.row(vec![planned.topic.clone(), planned.partition.to_string(), from, what]);
    }
    format!("{} {}\n", table.render(palette), rebalance::summarize_plan(plan))
}

fn format_loads(loads: &[BrokerLoad], palette: Palette) -> String {
    let mut table =
        Table::new(&["BROKER", "REPLICAS", "AFTER", "SIZE", "AFTER"].map(|name| (name, Align::Right)));
    for load in loads {
        table.row(vec![
            load.broker.to_string(),
            thousands(load.replicas_before.into()),
            thousands(load.replicas_after.into()),
            output::bytes(load.bytes_before),
            output::bytes(load.bytes_after),
        ]);
    }
    format!("\n{}", table.render(palette))
}

fn move_json(planned: &PartitionMove) -> Value {
    let (from, to) = (brokers_json(&planned.from), brokers_json(&planned.to));
    json!({ "topic": planned.topic, "partition": planned.partition.0, "from": from, "to": to })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{assert_json, brokers};
    use quire_client::PartitionIndex;

    #[test]
    fn plan_distinguishes_copies_from_leader_moves() {
        let planned = |to: &[u32]| PartitionMove {
            topic: "flights".into(),
            partition: PartitionIndex(3),
            from: vec![BrokerId(1), BrokerId(2)],
            to: to.iter().map(|id| BrokerId(*id)).collect(),
        };
        assert_eq!(
            format_plan(&[planned(&[1, 3]), planned(&[2, 1])], Palette::PLAIN),
            " TOPIC    PART  REPLICAS  TO\n \
             flights     3  1,2       1,3\n \
             flights     3  1,2       2,1  (leader only)\n \
             2 moves, 1 copied\n"
        );
    }

    #[test]
    fn json_keeps_its_fields() {
        let (from, to) = (brokers(&[1, 2]), brokers(&[4, 1]));
        let planned = PartitionMove { topic: "flights".into(), partition: PartitionIndex(3), from, to };
        assert_json("cluster-rebalance", [move_json(&planned)]);
    }
}
