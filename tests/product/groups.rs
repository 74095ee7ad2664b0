//! Consumer groups of real processes while members and brokers are killed, stopped and paused. In the end
//! each group must have processed exactly the produced departures.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use flate2::read::GzDecoder;
use quire::drill::cluster::{Cluster, ClusterSetup};
use quire_client::{BrokerId, Client, NewTopic, Offset, PartitionIndex, Record, Timestamp, TopicPartition};
use quire_engine::{Random, SplitMix64};
use quire_protocol::{OFFSETS_TOPIC, limits};
use quire_test_support::{Retry, wait_within};
use quire_tests::chaos::rounds;
use quire_tests::process::quire_binary;
use quire_tests::repository::repo_root;
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

const TOPIC: &str = "flights";
const PARTITIONS: u32 = 8;
const GROUPS: [&str; 2] = ["billing", "audit"];
/// Number of chunks to produce, at ten per second, which leaves time for faults.
const PRODUCE_CHUNKS: usize = 220;
const SESSION_TIMEOUT: &str = "3s";
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(90);

#[derive(Deserialize)]
struct Departure {
    key: String,
    timestamp: i64,
    value: serde_json::Value,
}

#[derive(Deserialize)]
struct FlightFields {
    carrier: String,
    delay_min: i64,
}

type CarrierTotals = BTreeMap<String, (u64, i64)>;

/// A `quire consume --group` process that writes its records to a file.
struct MemberProcess {
    child: Child,
    output: PathBuf,
}

impl MemberProcess {
    fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Interrupts the member, which commits its output and leaves.
    fn leave(mut self) -> Result<PathBuf> {
        self.signal(Signal::INT)?;
        let status = self.child.wait()?;
        let stderr = std::fs::read_to_string(self.output.with_extension("err"))?;
        ensure!(status.code() == Some(130), "a member that is interrupted ends with {status}: {stderr}");
        Ok(self.output.clone())
    }

    fn kill(mut self) -> Result<PathBuf> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(self.output.clone())
    }
}

impl Drop for MemberProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A group's current members and the output files of former ones.
struct Group {
    name: &'static str,
    folder: PathBuf,
    members: Vec<MemberProcess>,
    outputs: Vec<PathBuf>,
    started: u32,
}

impl Group {
    fn join(&mut self) -> Result<()> {
        self.started += 1;
        let output = self.folder.join(format!("{}-{}.txt", self.name, self.started));
        let errors = File::create(self.folder.join(format!("{}-{}.err", self.name, self.started)))?;
        let child = Command::new(quire_binary()?)
            .args(["consume", TOPIC, "--group", self.name, "--session-timeout", SESSION_TIMEOUT])
            .args(["--format", "%p %o %s\\n", "--profile", "trial"])
            .env("XDG_CONFIG_HOME", self.folder.join("config"))
            .stdin(Stdio::null())
            .stdout(File::create(&output)?)
            .stderr(errors)
            .spawn()?;
        self.members.push(MemberProcess { child, output });
        Ok(())
    }

    fn take_random_member(&mut self, random: &mut SplitMix64) -> MemberProcess {
        let place = random.next_u64() as usize % self.members.len();
        self.members.swap_remove(place)
    }
}

fn read_departures(file: &Path) -> Result<(Vec<Record>, CarrierTotals)> {
    let (mut records, mut totals) = (Vec::new(), CarrierTotals::new());
    for line in BufReader::new(GzDecoder::new(File::open(file)?)).lines() {
        let departure: Departure = serde_json::from_str(&line?)?;
        let value: FlightFields = serde_json::from_value(departure.value.clone())?;
        add_to_totals(&mut totals, &value);
        records.push(Record {
            key: Some(departure.key.into()),
            value: Some(departure.value.to_string().into()),
            timestamp: Some(Timestamp(departure.timestamp)),
            ..Record::default()
        });
    }
    Ok((records, totals))
}

fn add_to_totals(totals: &mut CarrierTotals, value: &FlightFields) {
    let (events, minutes) = totals.entry(value.carrier.clone()).or_default();
    *events += 1;
    *minutes += value.delay_min;
}

async fn produce(client: Client, records: Vec<Record>, produced: Arc<AtomicU64>) -> Result<()> {
    let producer = client.producer().build();
    let start = Instant::now();
    for (number, piece) in records.chunks(records.len().div_ceil(PRODUCE_CHUNKS)).enumerate() {
        tokio::time::sleep_until(start + Duration::from_millis(100) * number as u32).await;
        for record in piece {
            drop(producer.enqueue(TOPIC, record.clone()).await?);
        }
        produced.fetch_add(piece.len() as u64, Ordering::Relaxed);
    }
    producer.close().await?;
    Ok(())
}

/// Checks continuously that offsets never go back and no partition has two owners.
async fn check_group_invariants(client: Client) -> Result<()> {
    let mut committed: BTreeMap<(&str, TopicPartition), Offset> = BTreeMap::new();
    loop {
        for group in GROUPS {
            // The group does not exist yet, or its coordinator is unavailable.
            let Ok(described) = client.admin().describe_group(group).await else { continue };
            for offset in described.offsets {
                let known = committed.entry((group, offset.id)).or_default();
                let at = offset.id;
                ensure!(offset.offset >= *known, "{group} {at} went back from {known} to {}", offset.offset);
                *known = offset.offset;
            }
            let mut owned = BTreeSet::new();
            for partition in described.members.iter().flat_map(|member| &member.assigned) {
                let generation = described.summary.generation;
                ensure!(owned.insert(partition.id), "{group} {}: two owners in {generation}", partition.id);
            }
        }
        sleep(Duration::from_millis(150)).await;
    }
}

/// Moves every group's coordinator to broker `to` without closing a connection.
async fn move_coordinators(client: &Client, to: BrokerId) -> Result<()> {
    let order: Vec<BrokerId> = (0..3).map(|next| BrokerId(1 + (to.0 - 1 + next) % 3)).collect();
    for partition in (0..limits::OFFSETS_PARTITIONS).map(PartitionIndex) {
        client.admin().reassign(OFFSETS_TOPIC, partition, Some(&order)).await?;
    }
    client.admin().elect_preferred_leaders(Some(OFFSETS_TOPIC)).await?;
    Ok(())
}

/// Waits until both groups have committed everything.
async fn wait_caught_up(client: &Client, events: u64) -> Result<()> {
    wait_within(CATCH_UP_TIME_MAX, "the groups process everything", async || {
        let mut left = String::new();
        for group in GROUPS {
            let Ok(described) = client.admin().describe_group(group).await else {
                left.push_str("a coordinator is away; ");
                continue;
            };
            let progress = client.admin().group_progress(&described).await?;
            let (mut committed, mut lag) = (0, 0);
            for partition in progress {
                committed += partition.committed.unwrap_or_default().0;
                lag += partition.log.as_ref().map_or(1, |log| log.lag);
            }
            if committed != events || lag != 0 {
                left.push_str(&format!("{group}: {committed} committed, {lag} left: {described:?}; "));
            }
        }
        Ok(Retry(left.is_empty().then_some(()).context(left)))
    })
    .await
}

/// Returns the totals of the distinct records in `outputs`, and the number of duplicates.
fn tally_outputs(outputs: &[PathBuf]) -> Result<(CarrierTotals, u64)> {
    let (mut seen, mut totals, mut again) = (BTreeSet::new(), CarrierTotals::new(), 0);
    for output in outputs {
        for line in BufReader::new(File::open(output)?).lines() {
            let line = line?;
            let mut parts = line.splitn(3, ' ');
            let place = (parts.next().and_then(|part| part.parse::<u32>().ok()))
                .zip(parts.next().and_then(|part| part.parse::<u64>().ok()));
            // A killed member may leave a partial line, which it did not commit.
            let (Some(place), Some(value)) = (place, parts.next()) else { continue };
            let Ok(value) = serde_json::from_str::<FlightFields>(value) else { continue };
            match seen.insert(place) {
                true => add_to_totals(&mut totals, &value),
                false => again += 1,
            }
        }
    }
    Ok((totals, again))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn two_groups_process_the_sample_while_members_and_brokers_are_killed() -> Result<()> {
    process_under_faults(&repo_root().join("config/samples/flights.ndjson.gz"), 11_045, 72_532).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs QUIRE_TEST_DATA"]
async fn two_groups_process_the_whole_year_while_members_and_brokers_are_killed() -> Result<()> {
    let folder = std::env::var_os("QUIRE_TEST_DATA");
    let folder = folder.context("set QUIRE_TEST_DATA to the folder with the year's flights.ndjson.gz")?;
    process_under_faults(&Path::new(&folder).join("flights.ndjson.gz"), 328_521, 4_152_200).await
}

/// Members and coordinators are killed and paused. Offsets must never go back, no partition may have two owners, and each
/// carrier's totals must be exact. The file holds `events` departures with `minutes` of delay.
async fn process_under_faults(file: &Path, events: u64, minutes: i64) -> Result<()> {
    let (records, expected) = read_departures(file)?;
    let sum = expected.values().fold((0, 0), |(events, minutes), (e, m)| (events + e, minutes + m));
    ensure!(sum == (events, minutes), "{} holds other departures: {sum:?}", file.display());

    let folder = tempfile::tempdir()?;
    let mut cluster = Cluster::start(ClusterSetup::new(&quire_binary()?, folder.path(), 3)).await?;
    let addresses: Vec<_> = cluster.nodes().iter().map(|node| node.address().to_string()).collect();
    let profile = cluster.profile()?.at(format!("quire://{}", addresses.join(",")));
    let profiles = folder.path().join("config/quire/profiles");
    std::fs::create_dir_all(&profiles)?;
    profile.save(&profiles.join("trial.toml"))?;
    let client = Client::connect_with(profile).await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(PARTITIONS).replicas(3)).await?;

    let mut groups = GROUPS.map(|name| Group {
        name,
        folder: folder.path().to_owned(),
        members: Vec::new(),
        outputs: Vec::new(),
        started: 0,
    });
    for group in &mut groups {
        for _ in 0..3 {
            group.join()?;
        }
    }
    let watching = tokio::spawn(check_group_invariants(client.clone()));
    let produced = Arc::new(AtomicU64::new(0));
    let producing = tokio::spawn(produce(client.clone(), records, Arc::clone(&produced)));
    let mut random = SplitMix64::new(0x21);
    let mut faults = BTreeMap::new();
    let rounds = rounds(10, 60);
    for round in 0..rounds {
        sleep(Duration::from_millis(500 + random.next_u64() % 1500)).await;
        let broker = BrokerId(1 + (random.next_u64() % 3) as u32);
        let group = &mut groups[random.next_u64() as usize % 2];
        // Cycles through the kinds of fault, with a random shift.
        let what = match (round + random.next_u64() as u32 % 2) % 6 {
            0 => {
                let member = group.take_random_member(&mut random);
                group.outputs.push(member.kill()?);
                group.join()?;
                "member killed"
            }
            1 => {
                let member = group.take_random_member(&mut random);
                group.outputs.push(member.leave()?);
                group.join()?;
                "member left"
            }
            2 => {
                // Longer than the session timeout: the member must detect that it lost its partitions.
                let member = group.take_random_member(&mut random);
                member.signal(Signal::STOP)?;
                sleep(Duration::from_secs(4)).await;
                member.signal(Signal::CONT)?;
                group.members.push(member);
                "member paused"
            }
            3 => {
                let node = cluster.node(broker).context("it is one of three")?;
                node.kill()?;
                sleep(Duration::from_millis(random.next_u64() % 1500)).await;
                node.start()?;
                node.wait_ready().await?;
                "broker killed"
            }
            4 => {
                move_coordinators(&client, broker).await?;
                "coordinators moved"
            }
            _ => {
                cluster.node(broker).context("it is one of three")?.pause()?;
                sleep(Duration::from_millis(2500)).await;
                cluster.node(broker).context("it is one of three")?.resume()?;
                "broker paused"
            }
        };
        *faults.entry(what).or_insert(0) += 1;
    }
    producing.await??;
    cluster.heal().await?;
    ensure!(produced.load(Ordering::Relaxed) == events);
    let caught_up = wait_caught_up(&client, events).await;
    ensure!(!watching.is_finished(), "{:?}", watching.await);
    watching.abort();
    if let Err(error) = caught_up {
        return Err(error.context(format!("kept in {}", folder.keep().display())));
    }
    for group in groups {
        let Group { name, members, mut outputs, started, .. } = group;
        for member in members {
            outputs.push(member.leave()?);
        }
        let (totals, again) = tally_outputs(&outputs)?;
        ensure!(totals == expected, "{name} processed {totals:?} and not {expected:?}");
        println!(
            "{name}: {events} events, {minutes} minutes exact, {again} records came again, {started} members"
        );
    }
    println!("faults: {faults:?}");
    client.close().await;
    cluster.terminate().await?;
    Ok(())
}
