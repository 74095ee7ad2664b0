//! `quire cluster rebalance`: plans an even spread of replicas and leaders, and runs a few moves at a time.

use std::time::{Duration, Instant};

use clap::Args;
use quire_bench::size;
use quire_client::{
    BrokerId, BrokerLoad, Client, ErrorCode, PartitionDescription, PartitionMove, RebalancePlan,
};
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::output::{self, Align, Palette, Table, counted, thousands};
use serde::Serialize;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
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
    /// Leave nothing on this broker; may be repeated
    #[arg(long, value_name = "BROKER")]
    without: Vec<u32>,
    /// Carry the plan out, and wait until it is done
    #[arg(long)]
    execute: bool,
    /// Partitions whose records are copied at the same time
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..))]
    at_once: u32,
    /// Bytes copied a second on average, e.g. 50MB, by pauses between copies [default: no pauses]
    #[arg(long, value_name = "BYTES", requires = "execute", value_parser = size::parse_bytes)]
    pace: Option<u64>,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(client: &Client, args: &RebalanceArgs) -> Result<(), Failure> {
    let without: Vec<_> = args.without.iter().map(|id| BrokerId(*id)).collect();
    let RebalancePlan { moves: plan, loads, .. } = client.admin().plan_rebalance_with_loads(&without).await?;
    if args.output.json {
        plan.iter().try_for_each(|planned| output::print_json(&MoveJson::from(planned)))?;
    } else if plan.is_empty() {
        output::print("balanced: nothing to move\n")?;
    } else {
        output::print(&format_plan(&plan, Palette::stdout()))?;
        output::print(&format_loads(&loads, Palette::stdout()))?;
    }
    if args.execute {
        return run_moves(client, &plan, args).await;
    }
    if !plan.is_empty() {
        output::note("nothing moved yet   to do it: the same command with --execute");
    }
    Ok(())
}

/// Runs at most `--at-once` moves at a time, because each copies a whole partition alongside live traffic.
async fn run_moves(client: &Client, plan: &[PartitionMove], args: &RebalanceArgs) -> Result<(), Failure> {
    let admin = client.admin();
    let mut done = CompletedMoves { of: plan.len(), ..CompletedMoves::default() };
    let began = Instant::now();
    let mut waiting = plan.iter();
    let mut running: Vec<RunningMove<'_>> = Vec::new();
    let mut reported_at = Instant::now();
    loop {
        let pause =
            args.pace.map_or(Duration::ZERO, |pace| throttle_delay(done.bytes, pace, began.elapsed()));
        while pause.is_zero() && running.len() < args.at_once as usize {
            let Some(planned) = waiting.next() else { break };
            match admin.reassign(&planned.topic, planned.partition, Some(&planned.to)).await {
                Ok(_) => running.push(RunningMove { planned, bytes: 0, of: 0 }),
                // The topic was deleted after planning.
                Err(error) if error.code() == Some(ErrorCode::UnknownTopic) => done.moves += 1,
                Err(error) => return Err(error.into()),
            }
        }
        if running.is_empty() && waiting.len() == 0 {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut still = Vec::new();
        for mut copying in running {
            match copying.poll(client).await? {
                true => still.push(copying),
                false => done.add(&copying),
            }
        }
        running = still;
        if reported_at.elapsed() >= REPORT_INTERVAL {
            reported_at = Instant::now();
            running.iter().for_each(|copying| output::note(&copying.progress_line()));
        }
    }
    let elected = admin.elect_preferred_leaders(None).await?;
    if elected > 0 {
        output::note(&format!(
            "{} led by their preferred leader again",
            counted(elected.into(), "partition")
        ));
    }
    if done.bytes > 0 {
        let time = began.elapsed().as_secs_f64();
        output::note(&format!("{} copied in {time:.1} s", output::bytes(done.bytes)));
    }
    Ok(())
}

/// Returns how long to delay the next move so that the average rate stays within the limit.
fn throttle_delay(bytes: u64, bytes_a_second: u64, taken: Duration) -> Duration {
    let needed = Duration::from_secs_f64(bytes as f64 / bytes_a_second.max(1) as f64);
    needed.saturating_sub(taken)
}

#[derive(Debug, Default)]
struct CompletedMoves {
    moves: usize,
    of: usize,
    bytes: u64,
}

impl CompletedMoves {
    fn add(&mut self, copying: &RunningMove<'_>) {
        self.moves += 1;
        self.bytes += copying.bytes;
        let PartitionMove { topic, partition, .. } = copying.planned;
        let copied =
            if copying.bytes == 0 { String::new() } else { format!(", {}", output::bytes(copying.bytes)) };
        output::note(&format!("{} of {} moved: {topic} partition {partition}{copied}", self.moves, self.of));
    }
}

/// A partition move in progress.
#[derive(Debug)]
struct RunningMove<'a> {
    planned: &'a PartitionMove,
    /// Bytes that the new replicas had at the last poll; `of` is the total to copy.
    bytes: u64,
    of: u64,
}

impl RunningMove<'_> {
    /// Returns whether the move is still running. A move of a deleted topic counts as finished.
    async fn poll(&mut self, client: &Client) -> Result<bool, Failure> {
        let topic = match client.admin().describe_topic(&self.planned.topic).await {
            Ok(topic) => topic,
            Err(error) if error.code() == Some(ErrorCode::UnknownTopic) => return Ok(false),
            // The reassignment continues through leader changes and broker restarts.
            Err(error) if error.is_retriable() => return Ok(true),
            Err(error) => return Err(error.into()),
        };
        let Some(partition) = topic.partitions.iter().find(|p| p.partition == self.planned.partition) else {
            return Ok(false);
        };
        self.update_progress(partition);
        Ok(!partition.adding_replicas.is_empty() || !partition.removing_replicas.is_empty())
    }

    fn update_progress(&mut self, partition: &PartitionDescription) {
        let is_new =
            |broker: &BrokerId| self.planned.to.contains(broker) && !self.planned.from.contains(broker);
        let new: Vec<_> = partition.logs.iter().filter(|log| is_new(&log.broker)).collect();
        self.bytes = self.bytes.max(new.iter().map(|log| log.size_bytes).sum());
        let copies = self.planned.to.iter().filter(|id| is_new(id)).count() as u64;
        self.of = partition.size_bytes * copies;
    }

    fn progress_line(&self) -> String {
        let PartitionMove { topic, partition, .. } = self.planned;
        let (bytes, of) = (output::bytes(self.bytes), output::bytes(self.of));
        format!("copying {topic} partition {partition}: {bytes} of {of}")
    }
}

fn format_plan(plan: &[PartitionMove], palette: Palette) -> String {
    let mut table = Table::new(&[
        ("TOPIC", Align::Left),
        ("PART", Align::Right),
        ("REPLICAS", Align::Left),
        ("TO", Align::Left),
    ]);
    for planned in plan {
        let to = output::list(&planned.to);
        let what = if planned.copies() { to } else { format!("{to}  (leader only)") };
        let from = output::list(&planned.from);
        table.row(vec![planned.topic.clone(), planned.partition.to_string(), from, what]);
    }
    let copies = plan.iter().filter(|planned| planned.copies()).count() as u64;
    let moves = counted(plan.len() as u64, "move");
    format!("{} {moves}, {} copied\n", table.render(palette), thousands(copies))
}

/// Empty for a broker of an older version, which reports no loads.
fn format_loads(loads: &[BrokerLoad], palette: Palette) -> String {
    if loads.is_empty() {
        return String::new();
    }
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

#[derive(Serialize)]
struct MoveJson<'a> {
    topic: &'a str,
    partition: u32,
    from: Vec<u32>,
    to: Vec<u32>,
}

impl<'a> From<&'a PartitionMove> for MoveJson<'a> {
    fn from(planned: &'a PartitionMove) -> MoveJson<'a> {
        let numbers = |ids: &[BrokerId]| ids.iter().map(|id| id.0).collect();
        MoveJson {
            topic: &planned.topic,
            partition: planned.partition.0,
            from: numbers(&planned.from),
            to: numbers(&planned.to),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_client::PartitionIndex;

    #[test]
    fn pauses_bring_the_average_down_to_the_pace() {
        let seconds = Duration::from_secs;
        assert_eq!(throttle_delay(1000, 100, seconds(4)), seconds(6));
        assert_eq!(throttle_delay(1000, 100, seconds(10)), Duration::ZERO);
        assert_eq!(throttle_delay(0, 100, Duration::ZERO), Duration::ZERO);
    }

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
}
