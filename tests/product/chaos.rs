//! Kills, pauses, partitions, slows and restarts real brokers under load, then checks the client history and
//! the replicas. `QUIRE_CHAOS=full` runs all rounds.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use quire::drill::availability::percentile;
use quire::drill::cluster::Node;
use quire::drill::relay::Conditions;
use quire_client::{BrokerId, ErrorCode, NewTopic, PartitionDescription, PartitionIndex, Record};
use quire_test_support::wait_until;
use quire_tests::chaos::{Trial, rounds};
use quire_tests::power_loss::{LossyDisk, SmallDisk};
use quire_tests::process::{FailingSyncs, require_strace};
use tokio::time::{Instant, sleep};

const MIB: u64 = 1024 * 1024;
const BROKERS: [BrokerId; 3] = [BrokerId(1), BrokerId(2), BrokerId(3)];
const SESSION_EXPIRY: Duration = Duration::from_millis(2500);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn set_outbound(trial: &Trial, broker: BrokerId, conditions: Conditions) {
    let others = BROKERS.into_iter().filter(|other| *other != broker);
    others.for_each(|other| trial.cluster.set_link(broker, other, conditions));
}

fn set_inbound(trial: &Trial, broker: BrokerId, conditions: Conditions) {
    let others = BROKERS.into_iter().filter(|other| *other != broker);
    others.for_each(|other| trial.cluster.set_link(other, broker, conditions));
}

async fn wait_for_sole_replica(trial: &Trial, broker: BrokerId) -> Result<()> {
    wait_for_all(trial, "a stopped replica is still in sync", |it| it.in_sync_replicas == [broker]).await
}

async fn wait_for_all(
    trial: &Trial,
    what: &str,
    is_so: impl Fn(&PartitionDescription) -> bool,
) -> Result<()> {
    trial.wait_for(what, |found| found.iter().all(&is_so)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn kill_random_brokers() -> Result<()> {
    let mut trial = Trial::start("kill -9", 5, |_, _| {}).await?;
    let (kills, mut killed, mut round) = (rounds(75, 300), 0, 0);
    let mut restarts = Vec::new();
    while killed < kills {
        // One bit per broker.
        let drawn = 1 + trial.random_below(7);
        let subset: Vec<BrokerId> =
            BROKERS.into_iter().filter(|broker| drawn & (1 << (broker.0 - 1)) != 0).collect();
        trial.start_fault(&format!("kill -9 {subset:?}"));
        for broker in &subset {
            trial.node(*broker)?.kill()?;
            killed += 1;
        }
        sleep(trial.random_duration(ms(0), ms(500))).await;
        for broker in &subset {
            trial.node(*broker)?.start()?;
        }
        // In every second round, the next kill does not wait for recovery.
        match round % 2 {
            0 => {
                for broker in &subset {
                    restarts.push(trial.node(*broker)?.wait_ready().await?);
                }
                trial.wait_for_writes().await?;
            }
            _ => {
                sleep(trial.random_duration(ms(500), ms(1500))).await;
                trial.end_fault_early();
            }
        }
        round += 1;
    }
    restarts.sort_unstable();
    let restart = percentile(&restarts, 0.99).unwrap_or_default();
    trial.finish().await?;
    println!("kill -9: {killed} kills in {round} rounds; a broker serves again after {restart:?} (p99)");
    Ok(())
}

/// Measures how long writes stall when a leader is killed in a healthy cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn failover_time_after_a_leader_is_killed() -> Result<()> {
    let mut trial = Trial::start("failover", 0x50, |_, _| {}).await?;
    for _ in 0..rounds(1, 50) {
        let partition = trial.random_below(8) as usize;
        let leader = trial.leader(partition).await?;
        trial.start_fault(&format!("kill -9 broker {leader}"));
        trial.node(leader)?.kill()?;
        trial.wait_for_writes().await?;
        trial.heal().await?;
        trial.client.admin().elect_preferred_leaders(None).await?;
        sleep(trial.random_duration(ms(200), ms(700))).await;
    }
    trial.finish().await?;
    Ok(())
}

/// Broker 1 pauses, broker 2 loses power, broker 3 pauses, then 1 and 2 return. Broker 2 must have every
/// acknowledged record, and lead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs root and loop devices"]
async fn power_loss_of_one() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut disk = LossyDisk::new(folder.path(), 512 * MIB)?;
    let [first, second, third] = BROKERS;
    let mut trial = Trial::start("power loss of one", 6, |setup, _| {
        setup.data.insert(second, disk.path().join("broker"));
    })
    .await?;
    for _ in 0..rounds(2, 30) {
        trial.start_fault("broker 1 is paused");
        trial.node(first)?.pause()?;
        trial.wait_for_writes().await?;
        trial.start_fault("broker 2 loses power, broker 3 is paused; 1 and 2 come back");
        disk.cut_power(trial.node(second)?.pid())?;
        trial.node(second)?.kill()?;
        disk.restore_power()?;
        trial.node(third)?.pause()?;
        trial.node(first)?.resume()?;
        trial.node(second)?.start()?;
        trial.wait_for_writes().await?;
        trial.node(third)?.resume()?;
        trial.heal().await?;
    }
    trial.finish().await?;
    Ok(())
}

/// All brokers lose power at once and restart in a random order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs root and loop devices"]
async fn power_loss_of_all() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (mut disks, mut trial) = start_on_lossy_disks(folder.path(), "power loss of all", 7).await?;
    for _ in 0..rounds(8, 30) {
        sleep(trial.random_duration(ms(100), ms(1000))).await;
        cut_all_power_and_restart(&mut trial, &mut disks).await?;
    }
    trial.finish().await?;
    Ok(())
}

/// Followers write large batches past the page cache. Each broker is killed in turn at the end, so that a follower's copy is read.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs root and loop devices"]
async fn power_loss_of_all_during_large_writes() -> Result<()> {
    let value_of = |number: usize| format!("{number:07}").repeat(43_000);
    let folder = tempfile::tempdir()?;
    let (mut disks, mut trial) = start_on_lossy_disks(folder.path(), "power loss in bulk", 0x71).await?;
    trial.client.admin().create_topic(NewTopic::new("large").replicas(3)).await?;
    let producer = trial.client.producer().delivery_timeout(Duration::from_secs(120)).build();

    let mut sent = 0;
    for _ in 0..rounds(3, 30) {
        let mut deliveries = Vec::new();
        for number in sent..sent + 30 {
            deliveries.push(producer.enqueue("large", Record::new("k", value_of(number))).await?);
        }
        sent += deliveries.len();

        let in_flight = deliveries.split_off(1 + trial.random_below(10) as usize);
        try_join_all(deliveries).await?;
        cut_all_power_and_restart(&mut trial, &mut disks).await?;
        try_join_all(in_flight).await?;
    }

    for broker in BROKERS {
        trial
            .wait_for_topic("large", "a replica is out of sync", |it| it[0].in_sync_replicas.len() == 3)
            .await?;
        trial.node(broker)?.kill()?;
        let mut consumer = trial.client.consumer().topic("large").build().await?;
        for number in 0..sent {
            let record = consumer.next().await.context("a record is missing")??;
            ensure!(
                record.value == Some(value_of(number).into()),
                "record {number} differs without {broker}"
            );
        }
        trial.heal().await?;
    }
    trial.finish().await?;
    Ok(())
}

async fn start_on_lossy_disks(
    folder: &Path,
    name: &'static str,
    seed: u64,
) -> Result<(Vec<LossyDisk>, Trial)> {
    let mut disks = Vec::new();
    for broker in BROKERS {
        disks.push(LossyDisk::new(&folder.join(broker.to_string()), 512 * MIB)?);
    }
    let trial = Trial::start(name, seed, |setup, _| {
        setup.data =
            BROKERS.into_iter().zip(&disks).map(|(id, disk)| (id, disk.path().join("broker"))).collect();
    })
    .await?;
    Ok((disks, trial))
}

async fn cut_all_power_and_restart(trial: &mut Trial, disks: &mut [LossyDisk]) -> Result<()> {
    trial.start_fault("all lose power");
    for (broker, disk) in BROKERS.into_iter().zip(&*disks) {
        disk.cut_power(trial.node(broker)?.pid())?;
    }
    for broker in BROKERS {
        trial.node(broker)?.kill()?;
    }
    for disk in disks {
        disk.restore_power()?;
    }

    let begin = trial.random_below(3) as u32;
    let step = 1 + trial.random_below(2) as u32;
    for place in 0..3 {
        let broker = BrokerId((begin + place * step) % 3 + 1);
        trial.node(broker)?.start()?;
        sleep(trial.random_duration(ms(0), ms(300))).await;
    }
    trial.cluster.heal().await?;
    trial.wait_for_writes().await.map(drop)
}

/// A leader's syncs fail: the affected writes are not acknowledged, leadership moves, and the logs are
/// refetched. Then the broker is killed, restarts, and loses power.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs root, loop devices and strace"]
async fn failed_syncs() -> Result<()> {
    require_strace()?;
    let folder = tempfile::tempdir()?;
    let mut disk = LossyDisk::new(folder.path(), 512 * MIB)?;
    let failing = BROKERS[1];
    let mut trial = Trial::start("failed syncs", 8, |setup, _| {
        setup.data.insert(failing, disk.path().join("broker"));
    })
    .await?;
    let mut failed = 0;
    for _ in 0..rounds(1, 10) {
        let leads = trial.partitions().await?.iter().filter(|found| found.leader == Some(failing)).count();
        ensure!(leads > 0, "broker {failing} leads nothing: the test is vacuous");
        trial.start_fault("a sync of each of broker 2's threads fails");
        let process = trial.node(failing)?.pid().context("it runs")?;
        let before = trial.count_in_logs("a disk operation failed");
        let syncs = FailingSyncs::fail_next(process)?;
        wait_until("a sync fails", async || Ok(trial.count_in_logs("a disk operation failed") != before))
            .await?;
        trial.wait_for_writes().await?;
        drop(syncs);
        failed += trial.count_in_logs("a disk operation failed") - before;

        trial.start_fault("broker 2 is killed, starts, and loses power");
        trial.node(failing)?.kill()?;
        trial.node(failing)?.start()?;
        trial.node(failing)?.wait_ready().await?;
        sleep(trial.random_duration(ms(0), ms(1000))).await;
        disk.cut_power(trial.node(failing)?.pid())?;
        trial.node(failing)?.kill()?;
        disk.restore_power()?;
        trial.node(failing)?.start()?;
        trial.wait_for_writes().await?;
        trial.heal().await?;
        trial.client.admin().elect_preferred_leaders(None).await?;
    }
    trial.finish().await?;
    println!("failed syncs: {failed} logs failed and were fetched again");
    Ok(())
}

/// The ISR shrinks to the leader, which must reject writes. Then the leader is killed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn shrink_then_lose_the_leader() -> Result<()> {
    // Brokers 1 and 2 hold no replicas. With broker 3 they form the metadata quorum.
    let [leader, one, other] = [BrokerId(3), BrokerId(4), BrokerId(5)];
    let mut trial = Trial::start("shrink, then lose the leader", 11, |setup, load| {
        setup.brokers = 5;
        load.partitions = 2;
    })
    .await?;
    trial.reassign_all(&[leader, one, other]).await?;
    let probe = NewTopic::new("probe").partitions(1).replicas(3).config("min.insync.replicas", "2");
    trial.client.admin().create_topic(probe).await?;
    trial.client.admin().reassign("probe", PartitionIndex(0), Some(&[leader, one, other])).await?;
    let has_moved = |found: &[PartitionDescription]| {
        found[0].in_sync_replicas.len() == 3 && found[0].replicas == [leader, one, other]
    };
    trial.wait_for_topic("probe", "it did not move", has_moved).await?;
    trial.client.admin().elect_preferred_leaders(None).await?;
    for _ in 0..rounds(1, 10) {
        trial.start_fault("the followers are paused");
        trial.node(one)?.pause()?;
        trial.node(other)?.pause()?;
        wait_for_sole_replica(&trial, leader).await?;
        let producer = trial.client.producer().delivery_timeout(Duration::from_secs(1)).build();
        let sent = producer.send_to("probe", PartitionIndex(0), Record::default()).await;
        let code = sent.as_ref().err().and_then(quire_client::SendError::code);
        ensure!(code == Some(ErrorCode::NotEnoughReplicas), "one replica alone returned {sent:?}");
        let before = trial.record.counts().acknowledged;
        sleep(ms(300)).await;
        ensure!(trial.record.counts().acknowledged == before, "one replica alone acknowledged");
        trial.node(leader)?.kill()?;
        trial.node(one)?.resume()?;
        trial.node(other)?.resume()?;
        sleep(SESSION_EXPIRY).await;
        trial.cluster.heal().await?;
        trial.wait_for_writes().await?;
        trial.wait_in_sync().await?;
        trial.client.admin().elect_preferred_leaders(None).await?;
    }
    trial.finish().await?;
    Ok(())
}

/// Two replicas die, the last accepts writes alone and dies. The two return first and must not lead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_last_replica_standing() -> Result<()> {
    let replicas = [BrokerId(3), BrokerId(4), BrokerId(5)];
    let [first, second, last] = replicas;
    let mut trial = Trial::start("last replica standing", 12, |setup, load| {
        setup.brokers = 5;
        load.partitions = 2;
        // Lets the last replica acknowledge records that the other two lack.
        load.in_sync_min = 1;
    })
    .await?;
    trial.reassign_all(&replicas).await?;
    for _ in 0..rounds(1, 10) {
        trial.start_fault("kill -9 two of three");
        trial.node(first)?.kill()?;
        trial.node(second)?.kill()?;
        wait_for_sole_replica(&trial, last).await?;
        trial.wait_for_writes().await?;
        trial.start_fault("kill -9 the last one; the two others come back");
        trial.node(last)?.kill()?;
        for broker in [first, second] {
            trial.node(broker)?.start()?;
        }
        for broker in [first, second] {
            trial.node(broker)?.wait_ready().await?;
        }
        let end = Instant::now() + SESSION_EXPIRY;
        while Instant::now() < end {
            let partitions = trial.partitions().await?;
            let led = partitions.iter().find(|found| found.leader.is_some_and(|leader| leader != last));
            ensure!(led.is_none(), "a replica that lacks acknowledged records leads: {led:?}");
            sleep(ms(50)).await;
        }
        wait_for_all(&trial, "the last one still counts as leader", |it| it.leader.is_none()).await?;
        trial.node(last)?.start()?;
        trial.wait_for_writes().await?;
        trial.wait_in_sync().await?;
    }
    trial.finish().await?;
    Ok(())
}

/// A paused or partitioned leader still acts as leader after it was replaced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn zombie_leader() -> Result<()> {
    let mut trial = Trial::start("zombie leader", 13, |setup, _| setup.peer_relays = Some(13)).await?;
    for _ in 0..rounds(1, 10) {
        let leader = trial.leader(0).await?;
        trial.start_fault(&format!("SIGSTOP broker {leader}"));
        trial.node(leader)?.pause()?;
        sleep(SESSION_EXPIRY).await;
        trial.node(leader)?.resume()?;
        trial.wait_for_writes().await?;
        trial.wait_in_sync().await?;

        // Only the leader's outgoing packets to other brokers are dropped.
        let leader = trial.leader(0).await?;
        trial.start_fault(&format!("broker {leader} cannot send to the others"));
        set_outbound(&trial, leader, Conditions::CUT);
        trial.wait_leaders_moved(leader).await?;
        trial.wait_for_writes().await?;
        set_outbound(&trial, leader, Conditions::default());
        trial.wait_in_sync().await?;

        // Only the leader's incoming packets from other brokers are dropped.
        let leader = trial.leader(0).await?;
        trial.start_fault(&format!("broker {leader} cannot receive from the others"));
        set_inbound(&trial, leader, Conditions::CUT);
        trial.wait_leaders_moved(leader).await?;
        trial.wait_for_writes().await?;
        set_inbound(&trial, leader, Conditions::default());
        trial.wait_in_sync().await?;
    }
    trial.finish().await?;
    Ok(())
}

/// Leaders of busy and idle partitions change every 50 to 300 ms.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn failover_storm() -> Result<()> {
    const UNWRITTEN_TOPIC: &str = "unwritten";
    let mut trial = Trial::start("failover storm", 14, |_, _| {}).await?;
    let topic = NewTopic::new(UNWRITTEN_TOPIC).partitions(2).replicas(3).config("min.insync.replicas", "2");
    trial.client.admin().create_topic(topic).await?;
    let written = trial.topic().to_owned();
    let epochs = |found: &[PartitionDescription]| found.iter().map(|found| found.leader_epoch.0).sum::<u32>();
    let mut changed = 0;
    for _ in 0..rounds(1, 10) {
        let before = epochs(&trial.partitions().await?);
        trial.start_fault("leaders change every 50 to 300 ms");
        let start = Instant::now();
        // A busy machine needs longer for enough changes.
        while start.elapsed() < Duration::from_secs(10)
            || (start.elapsed() < Duration::from_secs(60)
                && epochs(&trial.partitions().await?) <= before + 15)
        {
            let (topic, partitions) =
                if trial.random_below(4) == 0 { (UNWRITTEN_TOPIC, 2) } else { (written.as_str(), 8) };
            let partition = PartitionIndex(trial.random_below(partitions) as u32);
            let mut order = BROKERS;
            order.rotate_left(trial.random_below(3) as usize);
            // The same replicas with another preferred leader.
            let admin = trial.client.admin();
            admin.reassign(topic, partition, Some(&order)).await?;
            admin.elect_preferred_leaders(Some(topic)).await?;
            sleep(trial.random_duration(ms(50), ms(300))).await;
        }
        trial.wait_for_writes().await?;
        changed += epochs(&trial.partitions().await?) - before;
        trial.wait_in_sync().await?;
    }
    ensure!(changed > 10 * rounds(1, 10), "leaders changed {changed} times: no storm");
    trial.finish().await?;
    println!("failover storm: {changed} changes of leader");
    Ok(())
}

/// Minority, bridge, one-way and flapping network partitions between three brokers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn network_partitions() -> Result<()> {
    let mut trial = Trial::start("partition shapes", 15, |setup, _| setup.peer_relays = Some(15)).await?;
    for round in 0..rounds(1, 10) {
        let alone = BROKERS[(round % 3) as usize];
        trial.start_fault(&format!("minority: broker {alone} and the others do not reach each other"));
        set_outbound(&trial, alone, Conditions::CUT);
        set_inbound(&trial, alone, Conditions::CUT);
        trial.wait_leaders_moved(alone).await?;
        trial.wait_for_writes().await?;
        set_outbound(&trial, alone, Conditions::default());
        set_inbound(&trial, alone, Conditions::default());
        trial.wait_in_sync().await?;

        let (one, other) = (BROKERS[((round + 1) % 3) as usize], BROKERS[((round + 2) % 3) as usize]);
        trial.start_fault(&format!("bridge: brokers {one} and {other} reach each other only over {alone}"));
        trial.cluster.set_link(one, other, Conditions::CUT);
        trial.cluster.set_link(other, one, Conditions::CUT);
        trial.wait_for_writes().await?;
        sleep(SESSION_EXPIRY).await;
        trial.heal().await?;

        trial.start_fault(&format!("one way: broker {one} cannot send to {other}"));
        trial.cluster.set_link(one, other, Conditions::CUT);
        trial.wait_for_writes().await?;
        sleep(SESSION_EXPIRY).await;
        trial.heal().await?;

        trial.start_fault("flapping: links are cut and come back");
        let end = Instant::now() + Duration::from_secs(3);
        while Instant::now() < end {
            let (from, to) = (trial.random_below(3) as usize, trial.random_below(3) as usize);
            trial.cluster.set_link(BROKERS[from], BROKERS[to], Conditions::CUT);
            sleep(trial.random_duration(ms(50), ms(400))).await;
            if trial.random_below(2) == 0 {
                trial.cluster.heal().await?;
            }
        }
        trial.cluster.heal().await?;
        trial.wait_for_writes().await?;
        trial.wait_in_sync().await?;
    }
    trial.finish().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs root and tmpfs mounts"]
async fn disk_full_on_one_broker() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let disk = SmallDisk::new(folder.path(), 192 * MIB)?;
    let full = BROKERS[1];
    let mut trial = Trial::start("disk full on one broker", 17, |setup, load| {
        setup.data.insert(full, disk.path().join("broker"));
        // Uses up the preallocated space quickly.
        load.rate = 800.0;
    })
    .await?;
    for _ in 0..rounds(1, 10) {
        trial.start_fault("the disk of broker 2 is full");
        let filler = disk.fill()?;
        let end = Instant::now() + Duration::from_secs(7);
        while Instant::now() < end {
            trial.node(full)?.check_running()?;
            sleep(ms(100)).await;
        }
        drop(filler);
        trial.wait_for_writes().await?;
        trial.wait_in_sync().await?;
    }
    trial.finish().await?;
    Ok(())
}

/// A graceful rolling restart fails no write and needs no log recovery.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn rolling_restart() -> Result<()> {
    let mut trial = Trial::start("rolling restart", 22, |_, _| {}).await?;
    for _ in 0..rounds(1, 10) {
        for broker in BROKERS {
            trial.start_fault(&format!("SIGTERM broker {broker}"));
            trial.node(broker)?.terminate().await?;
            trial.node(broker)?.start()?;
            trial.node(broker)?.wait_ready().await?;
            trial.wait_for_writes().await?;
            trial.wait_in_sync().await?;
        }
    }
    let finished = trial.finish().await?;
    let given_up = finished.verdict.unknown + finished.verdict.refused;
    ensure!(given_up == 0, "{given_up} writes met an error that may not be retried: {}", finished.verdict);
    ensure!(finished.recoveries == 0, "{} logs had to be recovered", finished.recoveries);
    Ok(())
}

/// A topic that the slow broker has no replica of.
const UNAFFECTED_TOPIC: &str = "elsewhere";

/// Measures the p99 produce latency of [`UNAFFECTED_TOPIC`] over 5 s, with one record in flight.
async fn produce_p99(trial: &Trial) -> Result<Duration> {
    let producer = trial.client.producer().build();
    let end = Instant::now() + Duration::from_secs(5);
    let mut times = Vec::new();
    while Instant::now() < end {
        let begun = Instant::now();
        let record = Record { value: Some("elsewhere".into()), ..Record::default() };
        producer.send_to(UNAFFECTED_TOPIC, PartitionIndex(0), record).await?;
        times.push(begun.elapsed());
        sleep(ms(5)).await;
    }
    producer.close().await?;
    times.sort_unstable();
    percentile(&times, 0.99).context("something was sent")
}

/// Measures the slowest response of a broker's metrics endpoint over 5 s.
async fn slowest_response(node: &Node) -> Result<Duration> {
    let end = Instant::now() + Duration::from_secs(5);
    let mut slowest = Duration::ZERO;
    while Instant::now() < end {
        let begun = Instant::now();
        node.metric("quire_produce_duplicates_total").await?;
        slowest = slowest.max(begun.elapsed());
        sleep(ms(20)).await;
    }
    Ok(slowest)
}

/// A broker with slow syncs leaves the ISR and does not slow down the others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs strace"]
async fn slow_disk() -> Result<()> {
    require_strace()?;
    let slow = BROKERS[2];
    let mut trial = Trial::start("slow disk", 23, |_, load| load.partitions = 2).await?;
    trial.client.admin().drain_broker(slow).await?;
    wait_for_all(&trial, "the slow broker still leads", |it| it.leader.is_some_and(|id| id != slow)).await?;
    // A topic without a replica on the slow broker must be unaffected.
    let elsewhere =
        NewTopic::new(UNAFFECTED_TOPIC).partitions(1).replicas(2).config("min.insync.replicas", "2");
    trial.client.admin().create_topic(elsewhere).await?;
    trial.client.admin().reassign(UNAFFECTED_TOPIC, PartitionIndex(0), Some(&BROKERS[..2])).await?;
    trial
        .wait_for_topic(UNAFFECTED_TOPIC, "it is not where it should be", |found| {
            found.iter().all(|found| found.in_sync_replicas.len() == 2 && found.replicas == BROKERS[..2])
        })
        .await?;
    let usual = produce_p99(&trial).await?;
    trial.start_fault("syncs of broker 3 take 7 s");
    trial.node(slow)?.terminate().await?;
    let inject = "inject=fdatasync:delay_exit=7s";
    // Without the seccomp filter, strace stops the broker at every system call, and the test measures strace.
    let strace = [
        "strace",
        "--seccomp-bpf",
        "-D",
        "-f",
        "-qq",
        "-o",
        "/dev/null",
        "-e",
        "trace=fdatasync",
        "-e",
        inject,
    ];
    trial.node(slow)?.set_wrapper(strace.map(str::to_owned).into());
    trial.node(slow)?.start()?;
    trial.wait_for_writes().await?;
    wait_for_all(&trial, "the slow broker is still in sync", |it| !it.in_sync_replicas.contains(&slow))
        .await?;
    trial.node(slow)?.wait_ready().await?;
    trial.start_fault("the others go on");
    // The slow broker must stay responsive: serving threads do not block on the disk.
    let node = trial.cluster.nodes().iter().find(|node| node.id() == slow).context("it is one of three")?;
    let (slowest, now) = tokio::join!(slowest_response(node), produce_p99(&trial));
    let (slowest, now) = (slowest?, now?);
    let gap = trial.wait_for_writes().await?;
    ensure!(gap < Duration::from_secs(1), "a slow follower that is not in sync held writes back for {gap:?}");
    trial.node(slow)?.kill()?;
    trial.node(slow)?.set_wrapper(Vec::new());
    trial.client.admin().undrain_broker(slow).await?;
    trial.heal().await?;
    trial.finish().await?;
    println!("slow disk: p99 elsewhere {now:?}, before {usual:?}; its slowest response took {slowest:?}");
    let p99_max = usual * 3 + ms(50);
    ensure!(
        now < p99_max,
        "acknowledged within {now:?} at the 99th percentile elsewhere, and {usual:?} before"
    );
    ensure!(slowest < Duration::from_secs(1), "a broker whose disk is slow took {slowest:?} to respond");
    Ok(())
}
