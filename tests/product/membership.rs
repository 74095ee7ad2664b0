//! Clusters that shrink, lose brokers, move and stop.

use std::cell::Cell;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use quire::drill::cluster::{ClusterError, FirstStart, Node};
use quire::drill::relay::Conditions;
use quire_client::{BrokerId, Client, PartitionIndex, Record};
use quire_test_support::{eventually, http_get, without_machine_noise};
use quire_tests::chaos::lock_cluster;
use quire_tests::process::{FailingSyncs, require_strace};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixDatagram};
use tokio::time::{Instant, sleep, timeout};

use crate::operator::{Operator, ensure_contains, env_prefix};

async fn ensure_not_ready(node: &Node, why: &str) -> Result<()> {
    eventually(async || ensure_contains(http_get(node.admin(), "/readyz", 503).await?, why)).await?;
    http_get(node.admin(), "/healthz", 200).await.map(drop)
}

async fn controller_id(operator: &Operator) -> Result<u64> {
    let status = operator.wait_for_status(|it| it["is_well"] == true && it["under_replicated"] == 0).await?;
    status["controller"].as_u64().context("no controller")
}

/// Creates the topic `orders` with three records.
async fn write_orders(operator: &Operator, replicas: u32) -> Result<()> {
    fs::write(operator.folder.path().join("records"), "a\nb\nc\n")?;
    operator.run(&format!("topic create orders --partitions 3 --replicas {replicas}")).await?;
    operator.run("produce orders --file records").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_controller_leaves_twice_under_load_and_nothing_is_lost() -> Result<()> {
    let _alone = lock_cluster().await;
    // Retries, because a busy machine lengthens some pauses. A slow handover lengthens all.
    let mut pauses = Vec::new();
    while pauses.last().is_none_or(|pause| *pause >= Duration::from_secs(2)) {
        ensure!(pauses.len() < 3, "the producer's longest pauses: {pauses:?}");
        pauses.push(longest_pause_while_shrinking().await?);
    }
    Ok(())
}

async fn longest_pause_while_shrinking() -> Result<Duration> {
    let mut operator = Operator::start_three(&["QUIRE_KAFKA_LISTEN=local=127.0.0.1:0"], None).await?;
    operator.run("topic create orders --partitions 1 --replicas 3").await?;
    let producer = Client::connect_with(operator.cluster.profile()?).await?.producer().build();
    let (is_shrunk, mut sent, mut longest) = (Cell::new(false), Vec::new(), Duration::ZERO);
    let producing = async {
        loop {
            let (is_last, began, value) = (is_shrunk.get(), Instant::now(), sent.len().to_string());
            let record = Record { value: Some(value.clone().into()), ..Record::default() };
            producer.enqueue_to("orders", PartitionIndex(0), record).await?.await?;
            longest = longest.max(began.elapsed());
            sent.push(value);
            if is_last {
                return anyhow::Ok(());
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::try_join!(producing, async { shrink_to_one(&mut operator).await.map(|()| is_shrunk.set(true)) })?;
    println!("the producer's longest pause: {longest:?}");
    let rest = operator.run("consume orders --group billing --no-follow").await?;
    ensure!(rest.lines().filter(|line| line.parse::<u64>().is_ok()).eq(&sent[5..]), "{rest}");
    Ok(longest)
}

/// Shrinks from three brokers to one, after a group has committed five records.
async fn shrink_to_one(operator: &mut Operator) -> Result<()> {
    operator.run("consume orders --group billing --from beginning --count 5").await?;
    let drained = controller_id(operator).await?;
    operator.run(&format!("cluster drain {drained}")).await?;
    operator
        .wait_for_status(|status| status["controller"].is_u64() && status["controller"] != drained)
        .await?;
    operator.run(&format!("cluster drain {drained} --undo")).await?;
    let mut removed = Vec::new();
    for remaining in [2, 1] {
        let leaving = controller_id(operator).await?;
        let vacate = format!("cluster rebalance --without {leaving} --execute");
        let way_out = format!("topic alter orders --replicas {remaining}");
        for too_early in [&vacate, &format!("cluster remove {leaving}")] {
            let (code, refusal) = operator.try_run(too_early).await?;
            ensure!(code == Some(1) && refusal.contains(&way_out), "{refusal}");
        }
        operator.run(&way_out).await?;
        operator.run(&vacate).await?;
        remove_running_broker(operator, leaving, remaining).await?;
        removed.push(leaving);
    }
    for broker in removed {
        operator.ensure_logged_once(broker, "ERROR this broker was removed").await?;
        let log = fs::read_to_string(operator.node(broker).log())?;
        let (_, after) = log.split_once("ERROR this broker was removed").context("not logged")?;
        let after = without_machine_noise(after);
        ensure!(!after.contains("ERROR") && !after.contains("WARN"), "{log}");
        operator.node(broker).terminate().await?;
    }
    Ok(())
}

/// Removes a running broker, which must redirect its clients.
async fn remove_running_broker(operator: &mut Operator, broker: u64, remaining: usize) -> Result<()> {
    let address = operator.node(broker).address().to_string();
    let client = Client::connect_with(operator.cluster.profile()?.at(&address)).await?;
    client.admin().describe_topic("orders").await?;
    let log = fs::read_to_string(operator.node(broker).log())?;
    let kafka =
        log.lines().find_map(|line| line.strip_prefix("Kafka's clients are served on ")?.split(';').next());
    let kafka = kafka.context("no listener")?;
    let mut connected = TcpStream::connect(kafka).await?;
    send_api_versions(&mut connected).await?;

    operator.run(&format!("cluster remove {broker}")).await?;
    ensure_not_ready(operator.node(broker), "removed from the cluster").await?;
    let (code, refusal) = operator.try_run(&format!("--broker {address} cluster status")).await?;
    ensure!(code == Some(1) && refusal.contains(&format!("broker {broker} was removed")), "{refusal}");
    eventually(async || {
        let status = client.admin().cluster_status().await?;
        ensure!(status.brokers.len() == remaining, "{status:?}");
        Ok(())
    })
    .await?;
    ensure!(timeout(Duration::from_secs(60), connected.read_u8()).await?.is_err());
    ensure!(send_api_versions(&mut TcpStream::connect(kafka).await?).await.is_err());
    Ok(())
}

/// Sends Kafka's `ApiVersions` v0 and reads the response.
async fn send_api_versions(stream: &mut TcpStream) -> Result<()> {
    stream.write_all(&[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0, 0]).await?;
    let mut response = vec![0; stream.read_u32().await? as usize];
    stream.read_exact(&mut response).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_lost_brokers_replicas_are_rebuilt_once_a_broker_can_take_them() -> Result<()> {
    let mut operator = Operator::start_three(&["QUIRE_CLUSTER_REBUILD_AFTER_MS=4000"], None).await?;
    write_orders(&operator, 3).await?;
    // At the throttle below, one record takes 15 s, which counts as a stall.
    fs::write(operator.folder.path().join("large"), ("x".repeat(1_000_000) + "\n").repeat(5))?;
    operator.run("produce orders --file large --partition 0").await?;
    operator.run("topic alter orders --config catch.up.bytes.per.second=65536").await?;
    operator.node(2).kill()?;
    let blocked =
        "replicas of broker 2 cannot be rebuilt: for 3 of 3, every serving broker has a replica already";
    println!("{}", operator.wait_for_status_text(blocked).await?);
    let token = operator.run("cluster token").await?.lines().next().context("no token")?.to_owned();
    let at = operator.node(1).address();
    let mut fourth = operator.new_node(4, FirstStart::Join { at, token }).await?;
    fourth.start()?;
    operator
        .wait_for_status_text("the rebuild of replicas has stalled: orders-0 on broker 4 made no progress")
        .await?;
    operator.run("topic alter orders --config catch.up.bytes.per.second=-1").await?;
    operator.wait_for_status_text("broker 2 is lost and holds no replicas").await?;
    operator.run("cluster remove 2").await?;
    let status = operator
        .wait_for_status(|status| status["verdict"].as_str().is_some_and(|it| it.starts_with("all well")))
        .await?;
    let new = &status["brokers"][2];
    ensure!(status["voters"][2] == 4 && new["in_sync"] == 3, "{status}");
    ensure!(
        new["details"]["version"] == env!("CARGO_PKG_VERSION")
            && new["details"]["disk_free_bytes"].as_u64() > Some(0)
    );
    let client = Client::connect_with(operator.cluster.profile()?).await?;
    let loads = client.admin().plan_rebalance_with_loads(&[]).await?.loads;
    ensure!(
        loads[2].bytes_before > 0 && loads[2].bytes_before as f64 == fourth.metric("quire_log_bytes").await?
    );
    let logs = fs::read_to_string(operator.node(1).log())? + &fs::read_to_string(operator.node(3).log())?;
    for line in [
        "WARN no other broker can take over the replicas of broker 2: start broker 2, or prepare the rebuild: for 3 of 3",
        "ERROR the rebuild of replicas has stalled",
        "ERROR replicas of broker 2 cannot be rebuilt",
        "INFO no longer reported: replicas of broker 2 cannot be rebuilt",
    ] {
        ensure_contains(logs.clone(), line)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn cluster_stops_and_restarts_on_new_addresses() -> Result<()> {
    // With this drain time, a broker that waited for a handover would make `terminate` time out.
    let mut operator = Operator::start_three(&["QUIRE_BROKER_DRAIN_MS=600000"], None).await?;
    write_orders(&operator, 3).await?;
    // At least one of the brokers has no replica of this topic, and nothing to wait for.
    operator.run("topic create solo --partitions 1 --replicas 1").await?;
    operator.run("topic alter solo --partitions 2").await?;
    for broker in 1..=3 {
        let address = operator.node(broker).address();
        operator
            .run(&format!("--broker {address} topic alter solo --config retention.ms={broker}000000"))
            .await?;
        let log = fs::read_to_string(operator.node(broker).log())?;
        ensure!(!log.contains("still being opened"), "{log}");
    }
    let took = try_join_all(operator.cluster.nodes_mut().iter_mut().map(Node::terminate)).await?;
    println!("all stopped in {took:?}");

    let mut nodes = try_join_all((1..=3).map(|id| operator.new_node(id, FirstStart::Bootstrap))).await?;
    let peers: Vec<_> = nodes.iter().map(|node| node.peer_address().to_string()).collect();
    let peers = format!("QUIRE_NETWORK_PEERS={}", peers.join(","));
    let path = operator.folder.path().join("notify");
    let service_manager = UnixDatagram::bind(&path)?;
    nodes[0].set_wrapper(env_prefix(&[&peers, &format!("NOTIFY_SOCKET={}", path.display())]));
    nodes[0].start()?;
    ensure_not_ready(&nodes[0], "starting: waiting for a controller").await?;
    let mut message = [0; 256];
    timeout(Duration::from_secs(60), service_manager.recv(&mut message)).await??;
    let message = String::from_utf8_lossy(&message);
    ensure!(message.starts_with("STATUS=") && message.contains("\nEXTEND_TIMEOUT_USEC="), "{message}");
    let started = async {
        let mut message = [0; 256];
        while !message.starts_with(b"READY=1\nSTATUS=waiting for a controller") {
            service_manager.recv(&mut message).await?;
        }
        anyhow::Ok(())
    };
    // Without a quorum, `systemctl start` must still return.
    timeout(Duration::from_secs(120), started).await??;
    drop(service_manager);

    for node in &mut nodes[1..] {
        node.set_wrapper(env_prefix(&[&peers]));
        node.start()?;
    }
    try_join_all(nodes.iter_mut().map(Node::wait_ready)).await?;
    operator.run(&format!("cluster profile --data broker-1 --address {}", nodes[0].address())).await?;
    operator.wait_for_status_text("all well").await?;
    nodes.truncate(1);
    ensure_not_ready(&nodes[0], "no controller answers").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn round_trips_of_150_ms_are_reported_and_work_with_the_setting() -> Result<()> {
    let mut operator = Operator::start_three(&[], Some(1)).await?;
    let slow = Conditions { delay: Duration::from_millis(75), ..Conditions::default() };
    for (from, to) in [(1, 2), (2, 1), (1, 3), (3, 1), (2, 3), (3, 2)] {
        operator.cluster.set_link(BrokerId(from), BrokerId(to), slow);
    }
    operator.wait_for_status_text("cluster.round_trip_ms_max is 75").await?;
    for node in operator.cluster.nodes_mut() {
        node.kill()?;
        node.set_wrapper(env_prefix(&["QUIRE_CLUSTER_ROUND_TRIP_MS_MAX=200"]));
    }
    operator.cluster.nodes_mut().iter_mut().try_for_each(Node::start)?;
    try_join_all(operator.cluster.nodes_mut().iter_mut().map(Node::wait_ready)).await?;
    write_orders(&operator, 3).await?;
    let dead = controller_id(&operator).await?;
    operator.node(dead).kill()?;
    operator.wait_for_status(|status| status["brokers"][dead as usize - 1]["state"] == "fenced").await?;
    operator.run("produce orders --file records").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs strace"]
async fn a_broker_whose_metadata_log_failed_exits_with_5_and_starts_again() -> Result<()> {
    require_strace()?;
    let mut operator = Operator::start_three(&[], None).await?;
    let syncs = FailingSyncs::fail_next(operator.node(2).pid().context("it runs")?)?;
    let status = eventually(async || {
        operator.try_run("cluster token").await?;
        match operator.node(2).check_running() {
            Err(ClusterError::Ended { status, .. }) => Ok(status),
            other => bail!("it has not ended: {other:?}"),
        }
    })
    .await?;
    ensure!(status.code() == Some(5), "{status}");
    drop(syncs);
    operator.node(2).start()?;
    operator.wait_for_status_text("all well").await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn outage_logs_one_error_and_one_recovery() -> Result<()> {
    // Long sessions, so that a busy machine causes no outage of its own.
    let mut operator = Operator::start_three(&["QUIRE_CLUSTER_SESSION_MS=3000"], None).await?;
    write_orders(&operator, 1).await?;
    operator.run("topic create strict --partitions 1 --replicas 3 --config min.insync.replicas=3").await?;
    ensure!(!operator.run("topic describe strict").await?.contains("may be old"));
    operator.node(2).kill()?;
    operator.ensure_logged_once(1, "ERROR partitions have no leader: orders-").await?;
    operator.node(3).kill()?;
    operator.ensure_logged_once(1, "ERROR broker 1 reaches no quorum").await?;
    let (code, status) = operator.try_run("cluster status").await?;
    ensure!(
        code == Some(1) && status.starts_with("no quorum: 1 of 3") && status.contains(" seconds old"),
        "{status}"
    );
    ensure_contains(
        operator.run("topic describe strict").await?,
        "1 partition do not answer, so this view may be old",
    )?;
    [2, 3].into_iter().try_for_each(|broker| operator.node(broker).start())?;
    for outage in [
        "broker 1 reaches no quorum",
        "broker 2 is down",
        "partitions have no leader",
        "partitions have too few",
    ] {
        operator.ensure_logged_once(1, &format!("INFO no longer reported: {outage}")).await?;
        operator.ensure_logged_once(1, &format!("ERROR {outage}")).await?;
    }
    Ok(())
}
